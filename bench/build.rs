//! The rings of the bare HTTP server are made as the node's, by `ankusa_wal::disk::rings`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=__sys_io_uring_setup");
    println!("cargo::rustc-link-arg-bins=-Wl,--wrap=io_uring_register_buffers");
    // `bench/with-rocksdb` sets this to a directory that the dynamic linker does not search.
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if let Ok(directory) = std::env::var("ROCKSDB_LIB_DIR") {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
}
