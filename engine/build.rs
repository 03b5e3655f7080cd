//! The node's rings are made by `ankusa_wal::disk::rings`, which says why.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=__sys_io_uring_setup");
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=io_uring_register_buffers");
}
