//! The `ankusa` command: hands the arguments to the command line and ends with its code.

use std::io::Write as _;

fn main() -> ! {
    // An unoptimized build unwinds, because it shares its dependencies with the tests. A node must not outlive a thread.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    let exit = ankusa_engine::run(std::env::args_os());
    let _ = std::io::stdout().flush();
    // Background threads may still be running, so the exit handlers of the C libraries must not run. After the handler
    // of AWS-LC, a thread's first request for random bytes aborts the process.
    signal_hook::low_level::exit(exit as i32)
}
