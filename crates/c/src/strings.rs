//! Strings that the library returns.

use std::ffi::{CString, c_char};
use std::fmt::Display;
use std::mem::MaybeUninit;

use crate::arguments::required;
use crate::error::{Outcome, c_string};

/// Where the caller wants a string that it will free.
pub(crate) type StringOut<'a> = Option<&'a mut MaybeUninit<*mut c_char>>;

pub(crate) fn give(out: StringOut, name: &str, text: impl Display) -> Outcome {
    required(out, name)?.write(c_string(text).into_raw());
    Ok(())
}

/// Frees a string.
///
/// # Safety
/// `string` must be null, or an unchanged string that this library has returned through a `char **`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pelton_string_free(string: *mut c_char) {
    if !string.is_null() {
        // SAFETY: it comes from `into_raw` in `give`, and has the same length.
        drop(unsafe { CString::from_raw(string) });
    }
}

/// Returns the version of the library as a static string, in the form of `PELTON_VERSION_STRING`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_header_has_the_version_of_the_package() {
        let header = include_str!("../include/pelton.h");
        let defined = header
            .lines()
            .filter_map(|it| it.strip_prefix("#define PELTON_VERSION_"));
        assert_eq!(
            Vec::from_iter(defined),
            [
                concat!("MAJOR ", env!("CARGO_PKG_VERSION_MAJOR")),
                concat!("MINOR ", env!("CARGO_PKG_VERSION_MINOR")),
                concat!("PATCH ", env!("CARGO_PKG_VERSION_PATCH")),
                concat!("STRING \"", env!("CARGO_PKG_VERSION"), "\""),
            ],
            "run crates/c/header.sh >crates/c/include/pelton.h"
        );
    }
}
