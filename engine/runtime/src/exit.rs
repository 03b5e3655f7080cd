//! All exit codes of the process.

/// An exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// The command failed. The reason is on standard error.
    Failure = 1,
    /// The command line is invalid.
    Usage = 64,
    /// A node of the fleet did not answer, or `report --check` has found waiting hooks.
    Partial = 75,
    /// The configuration is invalid.
    Config = 78,
    /// The node is retired and must not be restarted.
    Retired = 79,
}
