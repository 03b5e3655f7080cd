//! What a configuration may ask for one day, and this version does not do yet.
//!
//! One list. A row is a key, or a key and one of its values; setting it is an error that says so.
//! The checks of these keys are written and tested all the same: a row that goes from this list
//! switches its keys on. Pure; runs anywhere.

/// A key, or a value of a key, that is not built.
pub(super) struct NotBuilt {
    /// The key's path in the table; a whole area's path stands for all below it.
    pub path: &'static str,
    /// The value that is not built; `None`: none is.
    pub word: Option<&'static str>,
    /// The value that asks for nothing and is accepted.
    pub but: Option<&'static str>,
    /// What to say.
    pub says: &'static str,
}

const fn key(path: &'static str, says: &'static str) -> NotBuilt {
    NotBuilt {
        path,
        word: None,
        but: None,
        says,
    }
}

const fn word(path: &'static str, word: &'static str, says: &'static str) -> NotBuilt {
    NotBuilt {
        path,
        word: Some(word),
        but: None,
        says,
    }
}

/// Whether a row stands for this key, whatever its value.
pub(super) fn covers(row: &NotBuilt, pattern: &str) -> bool {
    let here = pattern.strip_prefix(row.path);
    row.word.is_none()
        && row.but != Some(pattern)
        && here.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The list.
pub(super) const NOT_BUILT: &[NotBuilt] = &[];
