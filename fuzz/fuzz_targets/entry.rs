//! The entry point of every target. It calls the target's `check`.

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| crate::check(data));

/// Replays the given input files without libFuzzer, for debugging.
#[cfg(not(any(fuzzing, test)))]
pub(crate) fn main() -> std::io::Result<()> {
    for path in std::env::args_os().skip(1) {
        crate::check(&std::fs::read(path)?);
    }
    Ok(())
}
