//! The values of `--bodies`.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use crate::args::parse_size;
use crate::load::Samples;

/// With fewer bytes, a batch of Kafka or of the archive has several copies of a body.
const VARIED_BYTES_MIN: usize = 4 << 20;

/// What a load sends.
#[derive(Clone, Debug)]
pub(crate) enum Bodies {
    /// JSON of this size with a unique ID, filled with letters.
    Filled(usize),
    Samples(Arc<Samples>),
}

impl Bodies {
    pub(crate) fn parse(text: &str) -> Result<Bodies, String> {
        let samples = match (text, parse_size(text)) {
            ("webhooks", _) => Samples::webhooks(),
            (_, Ok(bytes)) => return Ok(Bodies::Filled(bytes)),
            _ if Path::new(text).is_dir() => {
                Samples::read(Path::new(text)).map_err(|error| error.to_string())?
            }
            (_, Err(error)) => {
                return Err(format!("not `webhooks`, a directory or a size: {error}"));
            }
        };
        Ok(Bodies::Samples(Arc::new(samples)))
    }

    pub(crate) fn mean_bytes(&self) -> usize {
        match self {
            Bodies::Filled(bytes) => *bytes,
            Bodies::Samples(samples) => samples.mean_bytes(),
        }
    }

    pub(crate) fn samples(&self) -> Option<&Samples> {
        match self {
            Bodies::Filled(_) => None,
            Bodies::Samples(samples) => Some(samples),
        }
    }

    /// Why figures that depend on compression are too good.
    pub(crate) fn warning(&self) -> Option<String> {
        let total = self.samples()?.total_bytes();
        (total < VARIED_BYTES_MIN).then(|| {
            format!("{self} have only {total} bytes, so they repeat within a batch and compress better than real traffic; provide at least 4 MiB")
        })
    }
}

impl fmt::Display for Bodies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bodies::Filled(bytes) => write!(f, "{bytes} B"),
            Bodies::Samples(samples) => f.write_str(samples.name),
        }
    }
}
