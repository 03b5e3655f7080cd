//! The `ankusa` command: hands the arguments to the command line and ends with its code.

use std::process::ExitCode;

fn main() -> ExitCode {
    // An unoptimized build unwinds, because it shares its dependencies with the tests. A node must not outlive a thread.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    ankusa_engine::run(std::env::args_os()).into()
}
