//! Refuses other operating systems with one error, before the code that needs Linux causes many.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let system = std::env::var("CARGO_CFG_TARGET_OS").unwrap_or_default();
    if system != "linux" {
        println!(
            "cargo::error=Pelton runs only on Linux, but the target's system is {system}; build it \
             in a Linux container or virtual machine"
        );
    }
}
