//! Follows the paths of `split` through a body.

use std::cell::Cell;

use ankusa_config::split::Split;
use ankusa_syntax::WILDCARD;
use ankusa_syntax::field_scan::unescape;

use super::json::{children, has_object_array, name_and_value};
use super::{SplitError, SplitLimits};

/// Each level of a path scans its part of the body again.
const LEVELS_MAX: usize = 16;
/// A member's name is cut to this length in an error.
const NAME_BYTES_MAX: usize = 64;

/// Elements with the same context. `before`, any one item and `after` are the request with only that item.
#[derive(Default)]
pub(super) struct Run<'j> {
    pub(super) items: Vec<&'j [u8]>,
    pub(super) before: Vec<u8>,
    pub(super) after: Vec<u8>,
    /// The context has a member that is not on the path.
    pub(super) has_members: bool,
    /// The path has passed through an array without an index.
    pub(super) is_nested: bool,
}

type Runs<'j> = Result<Vec<Run<'j>>, SplitError>;

/// The segments of a path that remain, and whether it leads to events.
type Rest<'r> = (&'r [String], bool);

struct Walk<'r, P> {
    rule: &'r Split,
    limits: SplitLimits,
    pause: P,
    elements: Cell<usize>,
    context_bytes: Cell<usize>,
    has_empty_array: Cell<bool>,
    /// Whether a member beside the path has a value, which could be an event.
    has_other_data: Cell<bool>,
}

/// The elements of `json`, in their order. There is at least one.
pub(super) async fn runs<'j, F: Future<Output = ()>>(
    rule: &Split,
    json: &'j [u8],
    limits: SplitLimits,
    pause: &impl Fn() -> F,
) -> Runs<'j> {
    let walk = Walk {
        rule,
        limits,
        pause,
        elements: Cell::new(0),
        context_bytes: Cell::new(0),
        has_empty_array: Cell::new(false),
        has_other_data: Cell::new(false),
    };
    let root = json
        .strip_prefix(b"\xEF\xBB\xBF")
        .unwrap_or(json)
        .trim_ascii();
    let paths = Vec::from_iter(
        rule.paths
            .iter()
            .map(|path| (&path.segments[..], path.has_events)),
    );
    let runs = match root.starts_with(b"{") && ends_here(&paths, true) {
        true => walk.single(root).await?,
        false => walk.value(root, &paths, 0).await?,
    };
    match runs.is_empty() {
        true if walk.has_empty_array.get() && !has_object_array(root, pause).await => {
            Err(match walk.has_other_data.get() {
                true => SplitError::OnlyContext,
                false => SplitError::Empty,
            })
        }
        true => Err(SplitError::NoArray),
        false => Ok(runs),
    }
}

fn has_content(value: &[u8]) -> bool {
    match value {
        [b'{' | b'[', inside @ .., _] => !inside.trim_ascii().is_empty(),
        _ => value != b"null",
    }
}

fn ends_here(paths: &[Rest<'_>], has_events: bool) -> bool {
    paths
        .iter()
        .any(|path| path.0.is_empty() && path.1 == has_events)
}

impl<F: Future<Output = ()>, P: Fn() -> F> Walk<'_, P> {
    /// An object at `$` is a batch of one, unless it may be a wrapper around events.
    async fn single<'j>(&self, object: &'j [u8]) -> Runs<'j> {
        let members = children(object, self.limits.elements, &self.pause).await?;
        let id = self.rule.key.id_member.as_ref().map(String::as_bytes);
        let has_id = members
            .iter()
            .any(|member| Some(name_and_value(member).0) == id);
        match has_id || !has_object_array(object, &self.pause).await {
            true => self.enclose(self.found(vec![object])?, b"[", b"]").await,
            false => Err(SplitError::NoArray),
        }
    }

    async fn value<'j>(&self, value: &'j [u8], paths: &[Rest<'_>], level: usize) -> Runs<'j> {
        let children = children(value, self.limits.elements, &self.pause).await?;
        match (value.first(), ends_here(paths, true)) {
            _ if level > LEVELS_MAX => Err(SplitError::NoArray),
            (Some(b'['), _) if children.is_empty() => {
                self.has_empty_array.set(true);
                Ok(Vec::new())
            }
            (Some(b'['), true) => self.enclose(self.found(children)?, b"[", b"]").await,
            (Some(b'['), false) => Box::pin(self.array(children, paths, level + 1)).await,
            (Some(b'{'), false) => Box::pin(self.object(children, paths, level + 1)).await,
            _ if value == b"null" => Ok(Vec::new()),
            (_, true) => Err(SplitError::NoArray),
            (_, false) => {
                self.has_other_data.set(true);
                Ok(Vec::new())
            }
        }
    }

    /// Passes through an array. A path need not have a wildcard for it.
    async fn array<'j>(&self, items: Vec<&'j [u8]>, paths: &[Rest<'_>], level: usize) -> Runs<'j> {
        let (mut inner, mut has_index) = (paths.to_vec(), false);
        for (path, _) in &mut inner {
            let Some((first, rest)) = path.split_first() else {
                continue;
            };
            match first.parse::<usize>() {
                Ok(0) if items.len() == 1 => (*path, has_index) = (rest, true),
                Ok(_) => return Err(SplitError::Index),
                Err(_) if first == WILDCARD => *path = rest,
                Err(_) => {}
            }
        }
        let (mut runs, mut is_left_out) = (Vec::new(), false);
        for item in items {
            let mut own = self.value(item, &inner, level).await?;
            if own.is_empty() && self.rule.keeps_envelope {
                own = self.found(vec![item])?;
            }
            is_left_out |= own.is_empty();
            runs.append(&mut own);
        }
        if is_left_out && !runs.is_empty() {
            return Err(SplitError::ItemLeftOut);
        }
        runs.iter_mut().for_each(|run| run.is_nested |= !has_index);
        self.enclose(runs, b"[", b"]").await
    }

    /// The members without elements become the context of the others.
    async fn object<'j>(
        &self,
        members: Vec<&'j [u8]>,
        paths: &[Rest<'_>],
        level: usize,
    ) -> Runs<'j> {
        let (mut context, mut found, mut names, mut other) =
            (Vec::new(), Vec::new(), Vec::new(), None);
        for member in members {
            let (raw_name, value) = name_and_value(member);
            let inner = below(paths, raw_name);
            let mut runs = Vec::new();
            let leads_to_events = inner.iter().any(|(_, has_events)| *has_events);
            if leads_to_events {
                // Parsers disagree on which of two members with one name counts.
                if names.contains(&unescape(raw_name)) {
                    return Err(SplitError::NoArray);
                }
                names.push(unescape(raw_name));
                runs = self.value(value, &inner, level).await?;
            }
            if !runs.is_empty() {
                found.push((context.len(), raw_name, runs));
                continue;
            }
            if other.is_none() && self.may_have_events(value, &inner, level).await? {
                other = Some(&raw_name[..raw_name.len().min(NAME_BYTES_MAX)]);
            }
            if !leads_to_events && self.has_unnamed_data(value, &inner, level).await? {
                self.has_other_data.set(true);
            }
            context.push(member);
        }
        if let Some(name) = other.filter(|_| !found.is_empty()) {
            return Err(SplitError::OtherArray(String::from_utf8_lossy(name).into()));
        }
        let mut all = Vec::new();
        for (at, name, mut runs) in found {
            let earlier = context[..at].iter().flat_map(|member| [*member, b","]);
            let later = context[at..].iter().flat_map(|member| [&b","[..], *member]);
            let before = [
                b"{",
                &Vec::from_iter(earlier).concat()[..],
                b"\"",
                name,
                b"\":",
            ]
            .concat();
            let after = [&Vec::from_iter(later).concat()[..], b"}"].concat();
            runs.iter_mut()
                .for_each(|run| run.has_members |= !context.is_empty());
            all.extend(self.enclose(runs, &before, &after).await?);
        }
        Ok(all)
    }

    /// Whether a value of the context has an array of objects that no path with `!` names.
    async fn may_have_events(
        &self,
        value: &[u8],
        paths: &[Rest<'_>],
        level: usize,
    ) -> Result<bool, SplitError> {
        if paths.is_empty()
            || !value.starts_with(b"{")
            || ends_here(paths, false)
            || level > LEVELS_MAX
        {
            return Ok(!ends_here(paths, false) && has_object_array(value, &self.pause).await);
        }
        for member in children(value, self.limits.elements, &self.pause).await? {
            let (name, value) = name_and_value(member);
            if Box::pin(self.may_have_events(value, &below(paths, name), level + 1)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a value of the context has content that no path with `!` names.
    async fn has_unnamed_data(
        &self,
        value: &[u8],
        paths: &[Rest<'_>],
        level: usize,
    ) -> Result<bool, SplitError> {
        if ends_here(paths, false) {
            return Ok(false);
        }
        if paths.is_empty() || !value.starts_with(b"{") || level > LEVELS_MAX {
            return Ok(has_content(value));
        }
        for member in children(value, self.limits.elements, &self.pause).await? {
            let (name, value) = name_and_value(member);
            if Box::pin(self.has_unnamed_data(value, &below(paths, name), level + 1)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn found<'j>(&self, items: Vec<&'j [u8]>) -> Runs<'j> {
        self.elements.update(|count| count + items.len());
        match self.elements.get() > self.limits.elements {
            true => Err(SplitError::TooMany(self.limits.elements)),
            false => Ok(vec![Run {
                items,
                ..Run::default()
            }]),
        }
    }

    async fn enclose<'j>(&self, mut runs: Vec<Run<'j>>, before: &[u8], after: &[u8]) -> Runs<'j> {
        for run in &mut runs {
            self.context_bytes
                .update(|bytes| bytes + run.items.len() * (before.len() + after.len()));
            if self.context_bytes.get() > self.limits.context_bytes {
                return Err(SplitError::LargeHead);
            }
            run.before = [before, &run.before].concat();
            run.after.extend_from_slice(after);
            (self.pause)().await;
        }
        Ok(runs)
    }
}

/// The paths that continue in a member.
fn below<'r>(paths: &[Rest<'r>], raw_name: &[u8]) -> Vec<Rest<'r>> {
    let name = unescape(raw_name);
    let continued = paths.iter().filter_map(|&(path, has_events)| {
        let (first, rest) = path.split_first()?;
        (name.as_deref() == Some(first.as_str())).then_some((rest, has_events))
    });
    continued.collect()
}
