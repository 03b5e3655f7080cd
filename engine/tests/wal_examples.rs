//! Lints and tests the examples of the WAL. In their own package, which the tests build optimised,
//! they take much longer to compile.

#[expect(dead_code, reason = "it has no test")]
#[path = "../../wal/examples/checkpoint_load.rs"]
mod checkpoint_load;
#[path = "../../wal/examples/store.rs"]
mod store;
