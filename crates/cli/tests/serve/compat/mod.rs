//! Compatibility with earlier releases: their data directories and their binary's interface.

mod admin_data;
mod amended_data;
mod compacted_data;
mod format_5;
mod format_6;
mod generate;
mod id_data;
mod interface;
mod keyed_data;
mod library_data;
mod mapped_data;
mod names_data;
mod server_data;
mod shared_data;
mod spooled_data;
mod stage_data;
mod steering_data;

use std::path::Path;
use std::process::Command;

use pelton::{Builder, Durability, Engine, Topic};
use pelton_testkit::Server;
use tempfile::TempDir;

const NAMESPACE: &str = "/admin/v2/namespaces/public/default";
const TOPICS: &str = "/admin/v2/persistent/public/default";

/// Delivery time of the messages that must still be delayed whenever the tests run.
const YEAR_2200_MS: u64 = 7_258_118_400_000;

/// Unpacks a copy of a data directory that release 19aa724 wrote.
fn unpack(name: &str) -> TempDir {
    unpack_from("19aa724", name)
}

fn unpack_from(folder: &str, name: &str) -> TempDir {
    let frozen = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/serve/compat")
        .join(folder);
    let copy = tempfile::tempdir().unwrap();
    let archive = frozen.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).current_dir(&copy);
    assert!(tar.status().expect("tar is installed").success());
    copy
}

fn library(data: &Path) -> Builder {
    Engine::builder(data).shards(2).segment_bytes(64 << 10)
}

/// Returns the number of packs in a shard's folder.
fn packs(data: &Path, shard: usize) -> usize {
    let files = std::fs::read_dir(data.join(format!("shard-{shard}"))).unwrap();
    let names = files.map(|file| file.unwrap().file_name());
    names
        .filter(|name| name.to_string_lossy().starts_with("pack-"))
        .count()
}

fn open(engine: &Engine, name: &str) -> Topic {
    let durability = match name {
        "written" => Durability::Written,
        _ => Durability::Synced,
    };
    engine.topic(name).durability(durability).open().unwrap()
}

fn serve(data: &Path) -> Server {
    let data = format!("--data={}", data.display());
    Server::start(&[
        &data,
        "--shards=2",
        "--balance=false",
        "--durability=synced",
    ])
}

/// A payload of 10 kB, so that a few of them fill a segment.
fn large(number: u64) -> String {
    format!("{number:05}").repeat(2_000)
}
