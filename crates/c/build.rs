//! Sets the linker options of the shared library.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-cdylib=-Wl,-soname,libpelton.so.1");
    // The log thread and thread-local destructors outlive an engine, so `dlclose` must keep the code.
    println!("cargo::rustc-link-arg-cdylib=-Wl,-z,nodelete");
}
