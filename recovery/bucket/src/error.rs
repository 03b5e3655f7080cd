//! Translates the errors of `object_store` into a cause and a next step. Pure.
//!
//! Only the code and the message of an error response are kept, because other elements can contain
//! the access key id and the session token.

use std::io::{self, ErrorKind};

use object_store::client::HttpError;

/// How much of a server's text an error message repeats.
const DETAIL_CHARS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    Google,
    Azure,
}

#[derive(Debug, thiserror::Error)]
#[error("{cause}{}", service.next_step(cause).map(|step| format!(". {step}")).unwrap_or_default())]
struct BucketError {
    service: Service,
    cause: Cause,
}

/// A next step that depends on the service is in [`Service::next_step`].
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("the object does not exist")]
    NoSuchKey,
    #[error("the range starts after the end of the object")]
    InvalidRange,
    #[error("the bucket does not exist")]
    NoSuchBucket,
    #[error("the container does not exist")]
    NoSuchContainer,
    #[error("{0} is in a cold storage class, and must be restored before it can be read")]
    Cold(String),
    #[error("the settings of the store are unusable ({0})")]
    Unusable(String),
    #[error(
        "the store treated the bucket as an object. Check that s3.endpoint does not include the \
         bucket name or a path"
    )]
    NotABucket,
    #[error("the store rejected the credentials ({0})")]
    Credentials(String),
    #[error(
        "the access key id or session token contains a space, a line break or a non-ASCII character"
    )]
    MalformedKey,
    #[error("access denied ({0})")]
    Denied(String),
    #[error(
        "the access scope of this host does not allow the request. Stop the instance, and give it the \
         scope storage-rw or cloud-platform"
    )]
    Scope,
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
    #[error("no credentials are configured, and the instance metadata service gave none ({0})")]
    NoCredentials(String),
    #[error("cannot get a token for the store ({0})")]
    NoToken(String),
    #[error("the connection to the store failed ({0})")]
    Connection(String),
    #[error(
        "the store is throttling requests ({0}). Reduce its other load, or raise its request limit"
    )]
    Throttled(String),
    #[error("the request failed ({0})")]
    NotImplemented(String),
    #[error("the request failed ({0})")]
    Other(String),
}

/// The paths at which the metadata services of the three clouds issue credentials.
const METADATA_PATHS: [&str; 4] = [
    "/latest/api/token",
    "/latest/meta-data/",
    "/computeMetadata/",
    "/metadata/identity/",
];

fn printable(text: &str) -> String {
    text.chars()
        .filter(|c| !c.is_control())
        .take(DETAIL_CHARS_MAX)
        .collect()
}

impl Service {
    pub(super) fn explain(self, error: &object_store::Error) -> io::Error {
        let first: &(dyn std::error::Error + 'static) = error;
        let causes = || std::iter::successors(Some(first), |cause| cause.source());
        let root = causes().last().unwrap_or(first).to_string();
        let is_connection = causes().any(|cause| cause.is::<HttpError>());
        self.error(Cause::classify(&error.to_string(), &root, is_connection))
    }

    pub(super) fn unusable(self, why: &str) -> io::Error {
        self.error(Cause::Unusable(printable(why)))
    }

    pub(super) fn error(self, cause: Cause) -> io::Error {
        let kind = match cause {
            Cause::NoSuchKey => ErrorKind::NotFound,
            Cause::InvalidRange => ErrorKind::UnexpectedEof,
            Cause::Denied(_) | Cause::Scope => ErrorKind::PermissionDenied,
            _ => ErrorKind::Other,
        };
        io::Error::new(
            kind,
            BucketError {
                service: self,
                cause,
            },
        )
    }

    fn next_step(self, cause: &Cause) -> Option<&'static str> {
        use Cause::{
            Connection, Credentials, Denied, NoCredentials, NoSuchBucket, NoSuchContainer, NoToken,
            NotImplemented, Other, Unusable,
        };
        use Service::{Azure, Google, S3};
        Some(match (self, cause) {
            (S3, NoSuchBucket) => "Create it, or correct s3.bucket",
            (_, NoSuchBucket | NoSuchContainer) => "Create it, or correct the url of the store",
            (S3, Credentials(_)) => {
                "Check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY on this host, or s3.access_key_id and s3.secret_access_key if the file has them"
            }
            (S3, NoCredentials(_) | NoToken(_)) => {
                "Set s3.access_key_id and s3.secret_access_key, or give the host an IAM role"
            }
            (Google, NoCredentials(_)) => {
                "Set GOOGLE_APPLICATION_CREDENTIALS, or give the host a service account"
            }
            (Google, Credentials(_) | NoToken(_) | Unusable(_)) => {
                "Check GOOGLE_APPLICATION_CREDENTIALS and the other GOOGLE_ variables"
            }
            (Azure, NoCredentials(_)) => {
                "Set AZURE_STORAGE_KEY, or give the host a managed identity"
            }
            (Azure, Credentials(_) | NoToken(_) | Unusable(_)) => {
                "Check the account, AZURE_STORAGE_KEY and the other AZURE_ variables"
            }
            (S3, Denied(_)) => {
                "The credentials need s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject and \
                 s3:AbortMultipartUpload, and with SSE-KMS also kms:GenerateDataKey and kms:Decrypt. If \
                 the bucket policy requires a KMS key, set s3.kms_key_id"
            }
            (Google, Denied(_)) => "The service account needs the role Storage Object User",
            (Azure, Denied(_)) => "The identity needs the role Storage Blob Data Contributor",
            (S3, Connection(_)) => "Check s3.endpoint, the network and the store",
            (_, Connection(_)) => "Check the url of the store and the network",
            (S3, NotImplemented(_) | Other(_)) => "Check s3.endpoint and the log of the store",
            _ => return None,
        })
    }
}

pub(super) fn cause_of(error: &io::Error) -> Option<&Cause> {
    Some(&error.get_ref()?.downcast_ref::<BucketError>()?.cause)
}

/// Whether a read failed because a lifecycle rule has moved the object to a class such as Glacier.
pub fn is_in_cold_storage(error: &io::Error) -> bool {
    matches!(cause_of(error), Some(Cause::Cold(_)))
}

impl Cause {
    /// The library exposes the response body only as part of the error text.
    fn classify(text: &str, root_cause: &str, is_connection: bool) -> Cause {
        let element = |name: &str| text.split_once(name)?.1.split('<').next();
        let code = element("<Code>").unwrap_or_default();
        let detail = match code {
            "" => root_cause.to_owned(),
            code => format!("{code}: {}", element("<Message>").unwrap_or_default()),
        };
        let detail = printable(&detail);
        if text.contains(&format!(
            "Generic {} error",
            super::credentials::ERROR_LABEL
        )) {
            return match METADATA_PATHS.iter().any(|path| text.contains(path)) {
                true => Cause::NoCredentials(detail),
                false => Cause::NoToken(detail),
            };
        }
        let mentions = |word| !code.is_empty() && detail.to_ascii_lowercase().contains(word);
        match code {
            // IMPORTANT: any other 404, such as one from a proxy, does not prove that an object is absent.
            "NoSuchKey" | "BlobNotFound" => Cause::NoSuchKey,
            "ContainerNotFound" => Cause::NoSuchContainer,
            "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated" => {
                let url = text.split([' ', '?']).find(|word| word.contains("://"));
                Cause::Cold(printable(&url.unwrap_or("the object").replace("%3D", "=")))
            }
            "NoSuchBucket" | "InvalidBucketName" => Cause::NoSuchBucket,
            "InvalidRange" => Cause::InvalidRange,
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" => {
                Cause::Credentials(detail)
            }
            "AuthenticationRequired"
            | "AuthenticationFailed"
            | "AuthorizationFailure"
            | "InvalidAuthenticationInfo" => Cause::Credentials(detail),
            "SlowDown" | "ServerBusy" | "TooManyRequests" | "RequestLimitExceeded" => {
                Cause::Throttled(detail)
            }
            _ if text.contains("429 Too Many Requests") => Cause::Throttled(detail),
            "AccessDenied" if text.contains("Provided scope(s) are not authorized") => Cause::Scope,
            "AccessDenied" | "AuthorizationPermissionMismatch" => Cause::Denied(detail),
            // Azure deletes in batches, and the library keeps only the status of each part.
            "" if text.contains("(code: 404)") => Cause::NoSuchKey,
            "" if text.contains("(code: 403)") => Cause::Denied(detail),
            "AuthorizationHeaderMalformed" | "PermanentRedirect" => Cause::Region(detail),
            "MissingContentMD5" => Cause::ChecksumRequired(detail),
            "InvalidRequest" if mentions("content-md5") => Cause::ChecksumRequired(detail),
            _ if mentions("checksum") => Cause::ChecksumRejected(detail),
            _ if mentions("kms") => Cause::Kms(detail),
            "NotImplemented" if text.contains(super::WRITE_CHECK) => {
                Cause::NoConditionalWrites(detail)
            }
            "NotImplemented" => Cause::NotImplemented(detail),
            _ if is_connection => Cause::Connection(detail),
            _ => Cause::Other(detail),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(response: &str) -> io::Error {
        Service::S3.error(Cause::classify(response, response, false))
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
            (
                "AccessDenied",
                "Access denied.</Message><Details>Provided scope(s) are not authorized",
                "storage-rw",
            ),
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
