//! Tells the crate its optimization level, so that a node can warn about an unoptimized build.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let level = std::env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=ENGINE_OPT_LEVEL={level}");
}
