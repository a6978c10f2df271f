//! Compiles the C fault-injection libraries that child processes load through `LD_PRELOAD`.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles the C code `source` to `<directory>/<name>.so` and returns that path.
pub(crate) fn compile(directory: &Path, name: &str, source: &str) -> io::Result<PathBuf> {
    let source_path = directory.join(format!("{name}.c"));
    let library = directory.join(format!("{name}.so"));
    std::fs::write(&source_path, source)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-std=c23", "-O2", "-Wall", "-Werror"]);
    compiler.args(["-shared", "-fPIC", "-o"]);
    let output = compiler.args([&library, &source_path]).arg("-ldl").output();
    let output = output.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot run the C compiler `cc`: {error}"),
        )
    })?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{name}.c: {stderr}")));
    }
    Ok(library)
}

/// Returns the `LD_PRELOAD` value that loads all of `libraries`.
pub fn preload(libraries: &[&Path]) -> OsString {
    let libraries: Vec<_> = libraries.iter().map(|path| path.as_os_str()).collect();
    libraries.join(":".as_ref())
}
