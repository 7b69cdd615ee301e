//! Lists whose items stop mattering without being removed.

/// Adds an item. A list that is full first sheds those that no longer matter, so it grows only with
/// the others.
pub(crate) fn push_shedding<T>(items: &mut Vec<T>, item: T, matters: fn(&T) -> bool) {
    if items.len() == items.capacity() {
        items.retain(matters);
        items.reserve(items.len());
    }
    items.push(item);
}
