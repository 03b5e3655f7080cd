//! Translates the errors of the S3 client into a cause and a next step. Pure.
//!
//! Only the code and the message of an error response are kept, because other elements can contain
//! the access key id and the session token.

use std::io::{self, ErrorKind};

use object_store::client::{HttpError, HttpErrorKind};

/// How much of a server's text an error message repeats.
const DETAIL_CHARS_MAX: usize = 300;

#[derive(Debug, thiserror::Error)]
pub(super) enum S3Error {
    #[error("the object does not exist")]
    NoSuchKey,
    #[error("the range starts after the end of the object")]
    InvalidRange,
    #[error("the bucket does not exist. Create it, or correct s3.bucket")]
    NoSuchBucket,
    #[error(
        "the store treated the bucket as an object. Check that s3.endpoint does not include the \
         bucket name or a path"
    )]
    NotABucket,
    #[error(
        "the store rejected the credentials ({0}). Check s3.access_key_id and s3.secret_access_key"
    )]
    Credentials(String),
    #[error(
        "the access key id or session token contains a space, a line break or a non-ASCII character"
    )]
    MalformedKey,
    #[error(
        "access denied ({0}). The credentials need s3:ListBucket, s3:GetObject, s3:PutObject, \
         s3:DeleteObject and s3:AbortMultipartUpload, and with SSE-KMS also kms:GenerateDataKey and \
         kms:Decrypt. If the bucket policy requires a KMS key, set s3.kms_key_id"
    )]
    Denied(String),
    #[error(
        "the bucket requires a checksum on uploads, as Object Lock does ({0}). Set s3.checksum: true"
    )]
    ChecksumRequired(String),
    #[error(
        "the store rejected the checksum of an upload ({0}). If it does not support SHA-256 \
         checksums, set s3.checksum: false"
    )]
    ChecksumRejected(String),
    #[error(
        "the store cannot use the KMS key ({0}). Check s3.kms_key_id, and that the key is enabled and \
         in the region of the bucket"
    )]
    Kms(String),
    #[error("the store rejected the region ({0}). Check s3.region and s3.endpoint")]
    Region(String),
    #[error(
        "conditional writes are not supported ({0}), so two nodes could overwrite each other's \
         backups. Upgrade the store, or use one that supports If-None-Match and If-Match on PUT"
    )]
    NoConditionalWrites(String),
    #[error(
        "no credentials are configured, and the instance metadata service gave none ({0}). Set \
         s3.access_key_id and s3.secret_access_key, or give the host an IAM role"
    )]
    NoCredentials(String),
    #[error(
        "the connection to the store failed ({0}). Check s3.endpoint, the network and the store"
    )]
    Connection(String),
    #[error(
        "the store is throttling requests ({0}). Reduce its other load, or raise its request limit"
    )]
    Throttled(String),
    #[error("the S3 request failed ({0}). Check s3.endpoint and the log of the store")]
    Other(String),
}

impl S3Error {
    pub(super) fn of(error: &object_store::Error) -> S3Error {
        let first: &(dyn std::error::Error + 'static) = error;
        let causes = || std::iter::successors(Some(first), |cause| cause.source());
        let root = causes().last().unwrap_or(first).to_string();
        let is_connection = causes().any(|cause| cause.is::<HttpError>());
        S3Error::classify(&error.to_string(), &root, is_connection)
    }

    /// The library exposes the response body only as part of the error text.
    fn classify(text: &str, root_cause: &str, is_connection: bool) -> S3Error {
        let element = |name: &str| text.split_once(name)?.1.split('<').next();
        let code = element("<Code>").unwrap_or_default();
        let detail = match code {
            "" => root_cause.to_owned(),
            code => format!("{code}: {}", element("<Message>").unwrap_or_default()),
        };
        let printable = detail.chars().filter(|c| !c.is_control());
        let detail: String = printable.take(DETAIL_CHARS_MAX).collect();
        let mentions = |word| !code.is_empty() && detail.to_ascii_lowercase().contains(word);
        match code {
            // IMPORTANT: any other 404, such as one from a proxy, does not prove that an object is absent.
            "NoSuchKey" => S3Error::NoSuchKey,
            "NoSuchBucket" | "InvalidBucketName" => S3Error::NoSuchBucket,
            "InvalidRange" => S3Error::InvalidRange,
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => {
                S3Error::Credentials(detail)
            }
            "SlowDown" | "TooManyRequests" | "RequestLimitExceeded" => S3Error::Throttled(detail),
            _ if text.contains("429 Too Many Requests") => S3Error::Throttled(detail),
            "AccessDenied" => S3Error::Denied(detail),
            "AuthorizationHeaderMalformed" | "PermanentRedirect" => S3Error::Region(detail),
            "MissingContentMD5" => S3Error::ChecksumRequired(detail),
            "InvalidRequest" if mentions("content-md5") => S3Error::ChecksumRequired(detail),
            _ if mentions("checksum") => S3Error::ChecksumRejected(detail),
            _ if mentions("kms") => S3Error::Kms(detail),
            "NotImplemented" if text.contains(super::WRITE_CHECK) => {
                S3Error::NoConditionalWrites(detail)
            }
            "" if text.contains("/latest/api/token") || text.contains("/latest/meta-data/") => {
                S3Error::NoCredentials(detail)
            }
            _ if is_connection => S3Error::Connection(detail),
            _ => S3Error::Other(detail),
        }
    }
}

/// Whether the connection broke after the request was sent.
pub(super) fn is_reset(error: &object_store::Error) -> bool {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |cause| cause.source())
        .filter_map(|cause| cause.downcast_ref::<HttpError>())
        .any(|http| {
            matches!(
                http.kind(),
                HttpErrorKind::Interrupted | HttpErrorKind::Unknown
            )
        })
}

impl From<S3Error> for io::Error {
    fn from(error: S3Error) -> io::Error {
        let kind = match error {
            S3Error::NoSuchKey => ErrorKind::NotFound,
            S3Error::InvalidRange => ErrorKind::UnexpectedEof,
            S3Error::Denied(_) => ErrorKind::PermissionDenied,
            _ => ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(response: &str) -> io::Error {
        S3Error::classify(response, response, false).into()
    }

    #[test]
    fn only_no_such_key_means_that_an_object_is_absent() {
        assert_eq!(
            error("404: <Code>NoSuchKey</Code>").kind(),
            ErrorKind::NotFound
        );
        assert_eq!(
            error("404: <Code>NoSuchBucket</Code>").kind(),
            ErrorKind::Other
        );
        assert_eq!(
            error("404: <html>Not Found</html>").kind(),
            ErrorKind::Other
        );
    }

    #[test]
    fn upload_requirements_name_their_setting() {
        for (code, message, advice) in [
            (
                "InvalidRequest",
                "Content-MD5 OR x-amz-checksum- HTTP header is required",
                "s3.checksum: true",
            ),
            (
                "NotImplemented",
                "Header 'x-amz-checksum-sha256' not implemented",
                "s3.checksum: false",
            ),
            (
                "KMS.NotFoundException",
                "Invalid keyId",
                "Check s3.kms_key_id",
            ),
            ("AccessDenied", "Access Denied", "kms:GenerateDataKey"),
        ] {
            let body = format!("write-check: <Code>{code}</Code><Message>{message}</Message>");
            let text = error(&body).to_string();
            assert!(text.contains(advice), "{text}");
        }
    }

    #[test]
    fn message_omits_the_rest_of_the_response() {
        let body = "<Code>ExpiredToken</Code><Message>Too\n old</Message><Token-0>hush</Token-0>";
        let text = error(body).to_string();
        assert!(
            text.contains("ExpiredToken: Too old") && !text.contains("hush"),
            "{text}"
        );
    }
}
