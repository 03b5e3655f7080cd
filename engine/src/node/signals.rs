//! Handles signals on a dedicated thread. SIGTERM and SIGINT stop the node, and SIGHUP reloads it.

use std::sync::mpsc::Sender;

use ankusa_cores::Event;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Starts the thread. It ends with the process.
pub(super) fn watch(events: Sender<Event>) -> std::io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])?;
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            for signal in signals.forever() {
                if events.send(Event::Signal(signal)).is_err() {
                    return;
                }
            }
        })?;
    Ok(())
}

/// Whether this signal asks the node to stop.
pub(super) fn stops(signal: i32) -> bool {
    signal == SIGTERM || signal == SIGINT
}
