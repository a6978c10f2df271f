//! Lists the web console's files for `src/admin/console.rs`, which embeds them, and links
//! librdkafka with bounded decompression.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// Replaced by `brokers.rs`, `decompress.rs` and `damage.rs` in `connectors/src/kinds/kafka/client/`.
const WRAPPED_KAFKA_FUNCTIONS: [&str; 10] = [
    "rd_gz_decompress",
    "rd_kafka_broker_fetch_toppars",
    "rd_kafka_broker_update",
    "rd_kafka_event_error",
    "rd_kafka_lz4_decompress",
    "rd_kafka_snappy_java_uncompress",
    "rd_kafka_snappy_uncompress",
    "rd_kafka_snappy_uncompressed_length",
    "rd_kafka_zstd_decompress",
    "rd_slice_peek",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    if env::var_os("CARGO_FEATURE_KAFKA").is_some() {
        if env::var("CARGO_CFG_TARGET_OS")? != "linux" {
            return Err("the `kafka` feature needs Linux".into());
        }
        for function in WRAPPED_KAFKA_FUNCTIONS {
            println!("cargo::rustc-link-arg=-Wl,--wrap={function}");
        }
    }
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
