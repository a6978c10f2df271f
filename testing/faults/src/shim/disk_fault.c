/* LD_PRELOAD library that injects faults into the writes and syncs of a process.
 *
 * Only files under the directory DISK_FAULT_BELOW are affected. DISK_FAULT_CONTROL names a file
 * that is read on every such call and selects the active fault:
 *
 *   none      no fault
 *   eio       writes and syncs fail with EIO
 *   eio-sync  only syncs fail with EIO
 *   enospc    writes fail with ENOSPC; syncs succeed
 *   no-sync   fsync and fdatasync do nothing but report success
 *   slow N    syncs take N milliseconds longer
 *
 * Each affected call appends one byte to "$DISK_FAULT_CONTROL.struck", so that a test can confirm
 * from the size of that file that the fault was injected.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum fault { NONE, EIO_ALL, EIO_SYNC, FULL, NO_SYNC, SLOW };

static enum fault current_fault(int *milliseconds) {
    const char *path = getenv("DISK_FAULT_CONTROL");
    if (path == nullptr) return NONE;
    int control_fd = open(path, O_RDONLY | O_CLOEXEC);
    if (control_fd < 0) return NONE;
    char text[64] = {};
    ssize_t length = read(control_fd, text, sizeof text - 1);
    close(control_fd);
    if (length <= 0) return NONE;
    if (strncmp(text, "eio-sync", 8) == 0) return EIO_SYNC;
    if (strncmp(text, "eio", 3) == 0) return EIO_ALL;
    if (strncmp(text, "enospc", 6) == 0) return FULL;
    if (strncmp(text, "no-sync", 7) == 0) return NO_SYNC;
    if (sscanf(text, "slow %d", milliseconds) == 1) return SLOW;
    return NONE;
}

#define REAL(name) ((typeof(&name))dlsym(RTLD_NEXT, #name))

static void count_injection() {
    char path[4096];
    snprintf(path, sizeof path, "%s.struck", getenv("DISK_FAULT_CONTROL"));
    int counter_fd = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (counter_fd < 0) return;
    /* Best effort: there is no way to report a failure here. */
    if (REAL(write)(counter_fd, "x", 1) < 0) errno = 0;
    close(counter_fd);
}

static bool is_in_target_dir(int fd) {
    const char *target_dir = getenv("DISK_FAULT_BELOW");
    if (target_dir == nullptr) return false;
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0) return false;
    path[length] = 0;
    size_t prefix_length = strlen(target_dir);
    if (strncmp(path, target_dir, prefix_length) != 0) return false;
    return path[prefix_length] == '/' || path[prefix_length] == 0;
}

/* Applies the active fault, which may sleep. Returns true with errno set if the call must fail. */
static bool inject_fault(int fd, bool is_sync) {
    int saved_errno = errno, milliseconds = 0;
    enum fault fault = is_in_target_dir(fd) ? current_fault(&milliseconds) : NONE;
    bool is_affected = fault == EIO_ALL || (fault != NONE && is_sync == (fault != FULL));
    if (is_affected) count_injection();
    if (fault == SLOW && is_sync) {
        struct timespec delay = {milliseconds / 1000, (milliseconds % 1000) * 1'000'000L};
        nanosleep(&delay, nullptr);
    }
    errno = saved_errno;
    if (fault == EIO_ALL || (fault == EIO_SYNC && is_sync)) {
        errno = EIO;
        return true;
    }
    if (fault == FULL && !is_sync) {
        errno = ENOSPC;
        return true;
    }
    return false;
}

/* With O_DSYNC every write is also a sync, so sync faults apply too. */
static bool inject_write_fault(int fd) {
    int saved_errno = errno, flags = fcntl(fd, F_GETFL);
    errno = saved_errno;
    return inject_fault(fd, false) || (flags >= 0 && flags & O_DSYNC && inject_fault(fd, true));
}

ssize_t write(int fd, const void *bytes, size_t length) {
    return inject_write_fault(fd) ? -1 : REAL(write)(fd, bytes, length);
}

ssize_t pwrite(int fd, const void *bytes, size_t length, off_t offset) {
    return inject_write_fault(fd) ? -1 : REAL(pwrite)(fd, bytes, length, offset);
}

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    return inject_write_fault(fd) ? -1 : REAL(pwrite64)(fd, bytes, length, offset);
}

ssize_t writev(int fd, const struct iovec *buffers, int count) {
    return inject_write_fault(fd) ? -1 : REAL(writev)(fd, buffers, count);
}

static bool skips_syncs(int fd) {
    int saved_errno = errno, milliseconds;
    bool skips = is_in_target_dir(fd) && current_fault(&milliseconds) == NO_SYNC;
    errno = saved_errno;
    return skips;
}

int fsync(int fd) {
    if (inject_fault(fd, true)) return -1;
    return skips_syncs(fd) ? 0 : REAL(fsync)(fd);
}

int fdatasync(int fd) {
    if (inject_fault(fd, true)) return -1;
    return skips_syncs(fd) ? 0 : REAL(fdatasync)(fd);
}

int sync_file_range(int fd, off64_t offset, off64_t length, unsigned int flags) {
    return inject_fault(fd, true) ? -1 : REAL(sync_file_range)(fd, offset, length, flags);
}
