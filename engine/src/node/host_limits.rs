//! Explains a start that fails at a limit of the host: on threads, on open files, or on writable paths.
//!
//! The operating system's error does not say which setting to change, so these functions add it. Pure.

const THREADS: &str = "Raise the limit on threads (ulimit -u, TasksMax or --pids-limit) or on address space (ulimit -v), or lower node.cores";
const FILES: &str = "Raise the limit on open files (ulimit -n or LimitNOFILE), or lower node.cores";

/// The descriptors that starting takes, for the process and for each core.
const PROCESS_FILES: u64 = 20;
const CORE_FILES: u64 = 8;

/// Why the cores cannot start with this limit. glommio panics if it runs out of descriptors at its first file.
pub(super) fn too_few_files(limit: u64, cores: usize) -> Option<String> {
    let needed = PROCESS_FILES + CORE_FILES * cores as u64;
    (limit < needed)
        .then(|| format!("the open file limit is {limit}, but starting needs {needed}. {FILES}"))
}

/// Adds a remedy to a message that ends with the error of an exhausted limit. Released functions report these as text.
pub(super) fn with_remedy(message: &str) -> String {
    let is_cause = |errno| message.ends_with(&std::io::Error::from_raw_os_error(errno).to_string());
    if is_cause(libc::EAGAIN) {
        format!("{message}. {THREADS}")
    } else if is_cause(libc::EMFILE) {
        format!("{message}. {FILES}")
    } else if message.contains(&std::io::Error::from_raw_os_error(libc::EROFS).to_string()) {
        format!("{message}. {}", ankusa_config::files::WRITABLE_PATHS)
    } else {
        message.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exhausted_limit_gets_a_remedy() {
        let text = |errno| {
            with_remedy(&format!(
                "cannot start: {}",
                std::io::Error::from_raw_os_error(errno)
            ))
        };
        assert!(text(libc::EAGAIN).contains("ulimit -u"));
        assert!(text(libc::EMFILE).contains("ulimit -n"));
        assert!(text(libc::EROFS).contains("ReadWritePaths="));
        assert!(!text(libc::EIO).contains("ulimit"));
        assert!(too_few_files(28, 2).is_some());
        assert_eq!(too_few_files(1024, 64), None);
    }
}
