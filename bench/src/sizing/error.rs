//! Why `report` cannot measure. A node that is too slow is a verdict and not an error.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(super) enum SizingError {
    #[error("cannot measure {cores} cores on {cpus} CPUs")]
    TooManyCores { cores: usize, cpus: usize },
    #[error("`ankusa init` failed: {message}")]
    Init { message: String },
    #[error(
        "the file of `ankusa init` lacks `{text}`; use an ankusa of the same version as this program"
    )]
    UnknownFile { text: String },
    #[error("the node does not report {name}; use an ankusa of the same version as this program")]
    MissingValue { name: &'static str },
    #[error(
        "this run needs up to {:.1} GiB in {}, which has {:.1} GiB free. Free some space, choose another --data, or shorten --hold",
        gib(*needed_bytes), data.display(), gib(*free_bytes)
    )]
    NoSpace {
        data: PathBuf,
        needed_bytes: f64,
        free_bytes: f64,
    },
    #[error(
        "the limit on open files allows {most} connections, and the load needs {connections}. Raise `ulimit -Hn`, or lower --connections"
    )]
    TooFewFiles { connections: usize, most: usize },
    #[error("the node does not answer. Its log ends with: {last_line}")]
    NoAnswer { last_line: String },
}

fn gib(bytes: f64) -> f64 {
    bytes / f64::from(1 << 30)
}
