"""Prepares a pod's volumes as the kubelet would, including file ownership and modes."""

import os


class Volumes:
    # `pod` is a pod run by the fake kubelet of the deployment checks. Its `control_plane` gives
    # access to the Kubernetes API server.
    def __init__(self, pod):
        self.pod, self.control_plane = pod, pod.control_plane
        self.security_context = pod.spec["securityContext"]
        self.specs = {volume["name"]: volume for volume in pod.spec["volumes"]}

    def prepare(self, name):
        """Creates or updates the volume's directory on the host, and returns its path."""
        volume = self.specs[name]
        if "persistentVolumeClaim" in volume:
            # Outside the pod's directory, so that a replacement pod gets the same data.
            directory = self.pod.kubelet.workdir / volume["persistentVolumeClaim"]["claimName"]
        else:
            directory = self.pod.workdir / name
        directory.mkdir(exist_ok=True)
        for file, (content, mode) in self.files(volume).items():
            # Replace the file atomically, because the container may be running.
            staged = directory / f"..{file}"
            staged.write_bytes(content)
            staged.chmod(mode)
            os.chown(staged, 0, self.security_context["fsGroup"])
            staged.rename(directory / file)
        if "emptyDir" in volume or "persistentVolumeClaim" in volume:
            self.apply_fs_group(directory)
        return directory

    def apply_fs_group(self, directory):
        """Recursively gives the pod's `fsGroup` ownership and write access.

        With `fsGroupChangePolicy: OnRootMismatch`, does nothing if the root already matches.
        """
        group = self.security_context["fsGroup"]
        policy = self.security_context.get("fsGroupChangePolicy")
        root = directory.stat()
        # 0o2070 is the setgid bit and full access for the group.
        root_matches = root.st_gid == group and root.st_mode & 0o2070 == 0o2070
        if root_matches and policy == "OnRootMismatch":
            return
        for path in [directory, *directory.rglob("*")]:
            os.chown(path, -1, group)
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))

    def files(self, volume):
        """Returns the files of a secret or projected volume as {name: (content, mode)}."""
        files = {}
        if "secret" in volume:
            data = self.control_plane.read_secret(volume["secret"]["secretName"])
            mode = volume["secret"]["defaultMode"]
            all_items = [{"key": key, "path": key} for key in data]
            for item in volume["secret"].get("items", all_items):
                files[item["path"]] = (data[item["key"]].encode(), mode)
        for source in volume.get("projected", {}).get("sources", []):
            files |= {name: (text.encode(), 0o640) for name, text in self.project(source).items()}
        return files

    def project(self, source):
        """Returns {name: content} for one source of a projected volume."""
        if "serviceAccountToken" in source:
            token = self.control_plane.kubectl(
                "create",
                "token",
                self.pod.spec["serviceAccountName"],
                "--bound-object-kind=Pod",
                f"--bound-object-name={self.pod.name}",
            )
            return {source["serviceAccountToken"]["path"]: token.strip()}
        if "configMap" in source:
            data = self.control_plane.get("configmap", source["configMap"]["name"])["data"]
            return {item["path"]: data[item["key"]] for item in source["configMap"]["items"]}
        # The remaining source is the downward API, which provides the namespace.
        return {"namespace": "default"}
