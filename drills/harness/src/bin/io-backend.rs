//! Runs tests and drills on a given I/O back end.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use ankusa_harness::backend::{EXPECTED_BACKEND, IO_URING_CALLS, host_backend, refuse_calls};

const USAGE: &str = "\
usage: io-backend                       print the back end that this host allows
       io-backend epoll COMMAND...      refuse io_uring, as a container does, and expect epoll
       io-backend io_uring COMMAND...   expect io_uring";

fn main() -> ExitCode {
    match &Vec::from_iter(std::env::args_os().skip(1))[..] {
        [] => {
            println!("{}", host_backend());
            ExitCode::SUCCESS
        }
        [backend, program, arguments @ ..] if backend == "epoll" || backend == "io_uring" => {
            let mut command = Command::new(program);
            command.args(arguments).env(EXPECTED_BACKEND, backend);
            if backend == "epoll" && host_backend() != "epoll" {
                refuse_calls(&mut command, &IO_URING_CALLS, libc::EPERM);
            }
            eprintln!("io-backend: {}: {}", program.display(), command.exec());
            ExitCode::FAILURE
        }
        _ => {
            eprintln!("{USAGE}");
            ExitCode::from(64)
        }
    }
}
