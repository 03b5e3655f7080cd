//! How this binary was compiled.

/// The text with which an unoptimized build identifies itself.
pub fn notice() -> Option<&'static str> {
    (env!("ENGINE_OPT_LEVEL") == "0").then_some(
        "this is not the production build: it is unoptimized and several times slower. For production, \
         build with `cargo build --release`",
    )
}
