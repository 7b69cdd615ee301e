//! Generated and regression inputs for `cargo test`.

#[path = "../../tests/volume.rs"]
mod volume;

use std::path::Path;

use pelton_storage::fake::Rng;

/// Runs `check` on each file in `findings/TARGET`. The files are named after the bugs they found.
pub(crate) fn findings(target: &str, mut check: impl FnMut(&[u8])) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("findings")
        .join(target);
    for entry in folder.read_dir().expect("the folder is in the repository") {
        let path = entry.expect("the directory is readable").path();
        let replay = Replay(path.display().to_string());
        check(&std::fs::read(&path).expect("a file that was just listed"));
        std::mem::forget(replay);
    }
}

/// Runs `check` on `count` seeded inputs of up to `bytes_max` bytes, printing the index on failure.
/// The quick volume takes a tenth of them.
pub(crate) fn each(count: u64, bytes_max: usize, mut check: impl FnMut(&[u8])) {
    for number in 0..volume::volume(count / 10, count) {
        let replay = Replay(format!("input {number} of inputs::each"));
        check(&input(number, bytes_max));
        std::mem::forget(replay);
    }
}

fn input(number: u64, bytes_max: usize) -> Vec<u8> {
    let mut rng = Rng(number);
    (0..rng.index(bytes_max + 1)).map(|_| rng.byte()).collect()
}

/// Dropped only if the check panicked.
struct Replay(String);

impl Drop for Replay {
    fn drop(&mut self) {
        eprintln!("{} fails", self.0);
    }
}
