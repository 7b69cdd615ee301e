//! Fuzzes the broker against the simulator's model.
//!
//! An input is a two-byte seed followed by seven bytes per simulation step.
#![cfg_attr(fuzzing, no_main)]

mod entry;
#[cfg(all(test, not(fuzzing)))]
#[expect(dead_code, reason = "this target has no regression inputs")]
mod inputs;

fn check(data: &[u8]) {
    if let Err(failure) = pelton_sim::run_bytes(data) {
        panic!("{failure}");
    }
}

#[cfg(not(any(fuzzing, test)))]
use entry::main;

#[cfg(all(test, not(fuzzing)))]
mod tests {
    #[test]
    fn generated_steps_satisfy_the_model() {
        crate::inputs::each(300, 1_500, super::check);
    }
}
