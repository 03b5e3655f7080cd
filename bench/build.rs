//! The rings of the bare HTTP server are made as the node's, by `ankusa_wal::disk::rings`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=__sys_io_uring_setup");
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=io_uring_register_buffers");
}
