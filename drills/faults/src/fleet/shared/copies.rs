//! The limit on repeated deliveries, derived from what a run did. No I/O.
//!
//! The consumer accepts nothing until the script has ended, so each copy on a running node is then delivered
//! once. Only a rescue makes copies. It makes one of each copy that the absent node has, on one other node.

/// A number is the index of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The node has acknowledged this many hooks.
    Acked(usize, usize),
    /// The node is down or cut off, so another may copy its hooks.
    Absent(usize),
    /// The rescue of the node has ended.
    Rescued(usize),
}

/// The most deliveries beyond one per hook, whichever nodes were the rescuers.
pub(super) fn repeats_max(events: &[Event], is_up_at_end: [bool; 3]) -> usize {
    // The most deliveries that one copy on each node can lead to, computed backwards from the end.
    let mut deliveries = is_up_at_end.map(usize::from);
    let mut repeats = 0usize;
    for (at, event) in events.iter().enumerate().rev() {
        match *event {
            Event::Acked(node, hooks) => {
                let each = deliveries[node].saturating_sub(1);
                repeats = repeats.saturating_add(each.saturating_mul(hooks));
            }
            Event::Absent(node) => {
                // A rescue that loses its rescuer can start again.
                let passes = events[at..]
                    .iter()
                    .take_while(|later| **later != Event::Rescued(node))
                    .filter(|later| matches!(later, Event::Absent(_)))
                    .count();
                let rescuer = deliveries[(node + 1) % 3].max(deliveries[(node + 2) % 3]);
                deliveries[node] = deliveries[node].saturating_add(rescuer.saturating_mul(passes));
            }
            Event::Rescued(_) => {}
        }
    }
    repeats
}

#[cfg(test)]
mod tests {
    use super::Event::*;
    use super::*;

    #[test]
    fn only_the_hooks_of_a_node_that_returns_can_repeat() {
        let events = [Acked(0, 5), Acked(2, 8), Absent(2), Rescued(2), Acked(1, 3)];
        assert_eq!(repeats_max(&events, [true, true, false]), 0);
        assert_eq!(repeats_max(&events, [true; 3]), 8);
    }

    #[test]
    fn a_second_rescue_copies_the_copies() {
        let events = [Acked(0, 1), Absent(0), Rescued(0), Absent(1), Rescued(1)];
        assert_eq!(repeats_max(&events, [true; 3]), 2);
    }

    #[test]
    fn an_interrupted_rescue_can_copy_twice() {
        let events = [Acked(0, 1), Absent(0), Absent(1), Rescued(0), Rescued(1)];
        assert_eq!(repeats_max(&events, [false, false, true]), 1);
    }
}
