//! What the client of a bucket is told when it is opened.

/// How objects are uploaded to a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3WriteOptions {
    /// Whether uploads carry a SHA-256 checksum. `None`: only to Amazon S3.
    pub checksum: Option<bool>,
    /// The KMS key for server-side encryption. It must be a valid header value.
    pub kms_key_id: Option<String>,
}

/// What a client of a bucket is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// No provider waits for the requests.
    Background,
    /// A read or a create that makes no progress is sent again after about a second.
    IntakeLog,
}

/// Looks up an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;
