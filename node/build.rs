//! Lists the web console's files for `src/admin/console.rs`, which embeds them.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=console");
    let mut files = Vec::new();
    list(Path::new("console"), &mut files)?;
    files.sort();
    let mut entries = String::new();
    for file in files {
        let name = file.strip_prefix("console")?;
        entries += &format!(
            "({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {file:?}))),"
        );
    }
    let output = Path::new(&env::var("OUT_DIR")?).join("console_files.rs");
    Ok(fs::write(output, format!("[{entries}]"))?)
}

fn list(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            list(&path, files)?;
        } else if matches!(extension, Some("html" | "css" | "js" | "svg")) {
            files.push(path);
        }
    }
    Ok(())
}
