//! Replacements for the macros of `std`, which panic if the reader of standard error has gone.

/// Like [`std::eprint`], but ignores an error. In the unit tests of the calling crate, the test harness captures the text.
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => {{
        #[cfg(test)]
        ::std::eprint!($($text)*);
        #[cfg(not(test))]
        drop(::std::io::Write::write_fmt(&mut ::std::io::stderr(), format_args!($($text)*)));
    }};
}

/// Like [`std::eprintln`], but ignores an error.
#[macro_export]
macro_rules! eprintln {
    () => { $crate::eprint!("\n") };
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}
