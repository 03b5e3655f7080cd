//! Patterns of event types.

/// Whether `event` equals `pattern`, in which `*` stands for any text.
pub fn matches(pattern: &str, event: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else {
        return pattern == event;
    };
    let (middle, end) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    let rest = event
        .strip_prefix(start)
        .and_then(|rest| rest.strip_suffix(end));
    let mut pieces = middle.split('*').filter(|piece| !piece.is_empty());
    rest.and_then(|rest| pieces.try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1)))
        .is_some()
}
