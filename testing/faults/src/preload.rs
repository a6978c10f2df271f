//! Libraries that come between a process and the system.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles a library into that directory.
pub(crate) fn compile(directory: &Path, name: &str, source: &str) -> io::Result<PathBuf> {
    let (text, library) = (
        directory.join(format!("{name}.c")),
        directory.join(format!("{name}.so")),
    );
    std::fs::write(&text, source)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O2", "-Wall", "-Werror", "-o"]);
    let compiled = compiler.args([&library, &text]).arg("-ldl").output();
    let compiled = compiled.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("no C compiler, `cc`, can be run: {error}"),
        )
    })?;
    if !compiled.status.success() {
        let complaint = String::from_utf8_lossy(&compiled.stderr);
        return Err(io::Error::other(format!("{name}.c: {complaint}")));
    }
    Ok(library)
}

/// The value of the variable `LD_PRELOAD` for a process that is to have all of them.
pub fn preload(libraries: &[&Path]) -> OsString {
    let libraries: Vec<_> = libraries.iter().map(|it| it.as_os_str()).collect();
    libraries.join(":".as_ref())
}
