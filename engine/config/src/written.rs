//! Presets and `compat: reference` move values to other keys before they are validated. This restores
//! the keys that the user wrote, for errors and warnings. Pure.

use std::collections::HashMap;

/// The written path of each moved value, by its new path.
#[derive(Debug, Default)]
pub(super) struct WrittenKeys(HashMap<String, String>);

impl WrittenKeys {
    /// Records that the value at `owner` + `written` is validated at `owner` + `moved`.
    pub(super) fn add(&mut self, owner: &str, written: &str, moved: &str) {
        self.0
            .insert(format!("{owner}{moved}"), format!("{owner}{written}"));
    }

    /// Replaces the longest moved key at the start of `path`.
    pub(super) fn restore(&self, path: &mut String) {
        let inner_ends = path.rmatch_indices(['.', '[']).map(|(at, _)| at);
        let found = std::iter::once(path.len())
            .chain(inner_ends)
            .find_map(|end| Some((end, self.0.get(&path[..end])?)));
        if let Some((end, written)) = found {
            path.replace_range(..end, written);
        }
    }
}
