//! Checks the arguments of calls.

use std::ffi::{CStr, OsStr, c_char, c_void};
use std::marker::PhantomData;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::slice;

use crate::error::{Failure, Outcome};

/// `PELTON_FOREVER`. As a duration it is 584 years, so only fast paths have to test for it.
pub(crate) const FOREVER: u64 = u64::MAX;

/// A larger `size` of a struct is taken to be uninitialized.
const STRUCT_BYTES_MAX: usize = 4096;

#[inline(always)]
pub(crate) fn required<T>(argument: Option<T>, name: &str) -> Outcome<T> {
    argument.ok_or_else(|| null(name))
}

#[cold]
#[inline(never)]
pub(crate) fn null(name: &str) -> Failure {
    Failure::invalid(format_args!("`{name}` is null"))
}

/// Null, or a C string that is valid for `'a`. Only the foreign caller creates one.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub(crate) struct Text<'a>(*const c_char, PhantomData<&'a CStr>);

impl<'a> Text<'a> {
    fn c_str(self) -> Option<&'a CStr> {
        // SAFETY: the pointer is not null, so by the type's invariant it is a C string.
        (!self.0.is_null()).then(|| unsafe { CStr::from_ptr(self.0) })
    }

    pub(crate) fn utf8(self, name: &str) -> Outcome<&'a str> {
        let text = required(self.c_str(), name)?;
        let invalid = |_| Failure::invalid(format_args!("`{name}` is not UTF-8: {text:?}"));
        text.to_str().map_err(invalid)
    }

    pub(crate) fn optional_utf8(self, name: &str) -> Outcome<Option<&'a str>> {
        (!self.0.is_null()).then(|| self.utf8(name)).transpose()
    }

    pub(crate) fn path(self, name: &str) -> Outcome<&'a Path> {
        match required(self.c_str(), name)?.to_bytes() {
            [] => Err(Failure::invalid(format_args!("`{name}` is empty"))),
            bytes => Ok(Path::new(OsStr::from_bytes(bytes))),
        }
    }
}

/// Null, or an array of names and values that ends with null and is valid for `'a`. Only the foreign
/// caller creates one.
#[derive(Clone, Copy, Debug)]
#[repr(transparent)]
pub(crate) struct Pairs<'a>(*const Text<'a>);

impl<'a> Pairs<'a> {
    /// Removes the first name and its value. `list` is the name of the argument.
    pub(crate) fn pop(&mut self, list: &str) -> Outcome<Option<(&'a str, &'a str)>> {
        let Some(name) = self.pop_text() else {
            return Ok(None);
        };
        let name = name.utf8(list)?;
        let missing = || Failure::invalid(format_args!("{name:?} in `{list}` has no value"));
        let value = self.pop_text().ok_or_else(missing)?;
        Ok(Some((name, value.utf8(name)?)))
    }

    fn pop_text(&mut self) -> Option<Text<'a>> {
        // SAFETY: the pointer is null or within the array, because it never passes the terminator.
        let text = *unsafe { self.0.as_ref() }.filter(|it| !it.0.is_null())?;
        self.0 = self.0.wrapping_add(1);
        Some(text)
    }
}

/// Returns a pointer from which a slice of `count` items can be made. C allows null if it is empty.
#[inline(always)]
fn slice_start<T>(items: *const T, count: usize, name: &str) -> Outcome<*const T> {
    if !items.is_null() && count <= isize::MAX as usize / size_of::<T>() {
        return Ok(items);
    }
    check_empty(items.is_null(), count, name).map(|()| std::ptr::dangling())
}

#[cold]
#[inline(never)]
fn check_empty(is_null: bool, count: usize, name: &str) -> Outcome {
    match count {
        0 => Ok(()),
        _ if is_null => Err(null(name)),
        _ => Err(Failure::invalid(format_args!(
            "the size of `{name}` is too large: {count}"
        ))),
    }
}

/// # Safety
/// `items` must be null, or point to `count` values that do not change during `'a`.
#[inline(always)]
pub(crate) unsafe fn array<'a, T>(items: *const T, count: usize, name: &str) -> Outcome<&'a [T]> {
    let start = slice_start(items, count, name)?;
    // SAFETY: `start` is not null, the size is in range, and the caller vouches for the values.
    Ok(unsafe { slice::from_raw_parts(start, count) })
}

/// # Safety
/// `items` must be null, or point to `count` values that nothing else uses during `'a`.
pub(crate) unsafe fn array_mut<'a, T>(
    items: *mut T,
    count: usize,
    name: &str,
) -> Outcome<&'a mut [T]> {
    let start = slice_start(items, count, name)?.cast_mut();
    // SAFETY: `start` is not null, the size is in range, and the caller vouches for the values.
    Ok(unsafe { slice::from_raw_parts_mut(start, count) })
}

/// # Safety
/// `data` must be null, or point to `size` bytes that do not change during `'a`.
#[inline(always)]
pub(crate) unsafe fn bytes<'a>(data: *const c_void, size: usize, name: &str) -> Outcome<&'a [u8]> {
    // SAFETY: the requirements are the same.
    unsafe { array(data.cast(), size, name) }
}

/// Like [`bytes`], but null with a size of zero is `None`.
///
/// # Safety
/// Same as [`bytes`].
pub(crate) unsafe fn optional_bytes<'a>(
    data: *const c_void,
    size: usize,
    name: &str,
) -> Outcome<Option<&'a [u8]>> {
    // SAFETY: the requirements are the same.
    let bytes = unsafe { bytes(data, size, name) }?;
    Ok((!data.is_null()).then_some(bytes))
}

/// Returns the size that a struct has in the caller's header. `first` is that of its first release.
///
/// # Safety
/// `value` must be null, or point to a struct whose first field is an initialized `usize`.
pub(crate) unsafe fn struct_size<T>(value: *const T, first: usize, name: &str) -> Outcome<usize> {
    // SAFETY: only the first field is read.
    let size = *required(unsafe { value.cast::<usize>().as_ref() }, name)?;
    if (first..=STRUCT_BYTES_MAX).contains(&size) {
        return Ok(size);
    }
    Err(Failure::invalid(format_args!(
        "`{name}.size` is {size}; set it to the size of the struct"
    )))
}
