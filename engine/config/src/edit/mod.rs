//! Changes to settings as their author wrote them, applied to JSON or to the text of a YAML file. Pure.

mod layout;
#[cfg(test)]
mod tests;

use std::fmt;

use serde_json::Value;

use super::managed::as_written;

#[derive(Clone, Debug)]
pub struct Edit {
    /// A JSON pointer, such as `/sinks/0/url`.
    pub at: String,
    pub action: Action,
}

#[derive(Clone, Debug)]
pub enum Action {
    /// Also creates the missing maps above the key.
    Set(Value),
    /// Adds to a list. A single or missing value becomes a list.
    Append(Value),
    Remove,
}

impl Edit {
    pub fn new(at: impl Into<String>, action: Action) -> Edit {
        let at = at.into();
        assert!(at.is_empty() || at.starts_with('/'), "{at} is no pointer");
        Edit { at, action }
    }

    /// `None` if the pointer leads through a single value, or to a missing item.
    pub fn apply(&self, root: &mut Value) -> Option<()> {
        match &self.action {
            Action::Set(value) => slot(root, &self.at)?.clone_from(value),
            Action::Append(value) => {
                let list = slot(root, &self.at)?;
                *list = items(list).iter().chain([value]).cloned().collect();
            }
            Action::Remove => {
                let (parent, name) = self.at.rsplit_once('/')?;
                root.pointer(&self.at)?;
                match root.pointer_mut(parent)? {
                    Value::Array(items) => items.remove(name.parse().ok()?),
                    map => map.as_object_mut()?.shift_remove(name)?,
                };
            }
        }
        Some(())
    }

    /// Changes only the bytes of the value. `None` unless the result has exactly the intended meaning, which it
    /// lacks if an alias shares the value, for example.
    pub fn apply_to_yaml(&self, yaml: &str) -> Option<String> {
        let mut expected = as_written(yaml)?;
        self.apply(&mut expected)?;
        let edited = layout::rewrite(yaml, self, &expected)?;
        let mut found = as_written(&edited)?;
        // A key whose last entry was removed has no value.
        let (parent, _) = self.at.rsplit_once('/')?;
        let rest = expected.pointer(parent)?;
        if rest.as_object().is_some_and(|map| map.is_empty()) {
            found.pointer_mut(parent)?.clone_from(rest);
        }
        (found == expected).then_some(edited)
    }
}

/// Adds `entry`, one member whose lines are indented by two spaces, to a top-level key. Between braces, it loses
/// its comments. `None` unless the result has exactly the intended meaning.
pub fn insert(yaml: &str, key: &str, entry: &str) -> Option<String> {
    let added = as_written(&format!("{key}:\n{entry}"))?;
    let (name, value) = added[key].as_object()?.iter().next()?;
    let edit = Edit::new(format!("/{key}/{name}"), Action::Set(value.clone()));
    let mut expected = as_written(yaml)?;
    edit.apply(&mut expected)?;
    let is_intended = |edited: &String| as_written(edited).as_ref() == Some(&expected);
    layout::insert(yaml, key, entry)
        .filter(is_intended)
        .or_else(|| edit.apply_to_yaml(yaml))
        // A file without any key has no layout.
        .or_else(|| Some(format!("{yaml}\n{key}:\n{entry}")).filter(is_intended))
}

/// An instruction for making the edit by hand.
impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let step = |name: &str| match name.parse::<usize>() {
            Ok(index) => format!("[{index}]"),
            Err(_) => format!(".{name}"),
        };
        let path = String::from_iter(self.at.split('/').skip(1).map(step));
        let path = path.trim_start_matches('.');
        match &self.action {
            Action::Set(value) => write!(f, "set {path} to {}", layout::inline(value)),
            Action::Append(value) => write!(f, "add {} to the list {path}", layout::inline(value)),
            Action::Remove => write!(f, "remove {path}"),
        }
    }
}

/// The values of a key that takes one value or a list.
pub fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

fn slot<'a>(root: &'a mut Value, pointer: &str) -> Option<&'a mut Value> {
    pointer
        .split('/')
        .skip(1)
        .try_fold(root, |parent, name| match parent {
            Value::Array(items) => items.get_mut(name.parse::<usize>().ok()?),
            Value::Object(_) | Value::Null => Some(&mut parent[name]),
            _ => None,
        })
}
