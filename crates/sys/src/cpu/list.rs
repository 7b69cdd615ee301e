//! CPU lists in the kernel's format, such as `0,2-3`.

/// The most CPUs for which Linux can be built.
pub(crate) const CPUS_MAX: usize = 8_192;

/// Parses comma-separated CPUs and ranges, keeping their order.
///
/// # Errors
/// A description of the first item that is malformed, out of range or repeated.
pub fn parse_cpu_list(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    if !text.trim().is_empty() {
        for item in text.split(',').map(str::trim) {
            let (first, last) = item.split_once('-').unwrap_or((item, item));
            let (first, last) = (number(first, item)?, number(last, item)?);
            if first > last {
                return Err(format!("the range {item} is reversed: use {last}-{first}"));
            }
            cpus.extend(first..=last);
        }
    }
    check_cpu_list(&cpus)?;
    Ok(cpus)
}

/// Checks that a list has at least one CPU, and none that is out of range or repeated.
pub(crate) fn check_cpu_list(cpus: &[usize]) -> Result<(), String> {
    if cpus.is_empty() {
        return Err("the CPU list is empty".to_owned());
    }
    for (index, cpu) in cpus.iter().enumerate() {
        if *cpu >= CPUS_MAX {
            return Err(too_large(cpu));
        }
        if cpus[..index].contains(cpu) {
            return Err(format!("CPU {cpu} is listed twice"));
        }
    }
    Ok(())
}

/// Formats CPUs in their order, with consecutive ones as a range.
pub fn format_cpu_list(cpus: impl IntoIterator<Item = usize>) -> String {
    let mut cpus = cpus.into_iter().peekable();
    let mut items = Vec::new();
    while let Some(first) = cpus.next() {
        let mut last = first;
        while let Some(next) = cpus.next_if(|&next| next.checked_sub(1) == Some(last)) {
            last = next;
        }
        items.push(match last > first {
            true => format!("{first}-{last}"),
            false => first.to_string(),
        });
    }
    items.join(",")
}

fn number(text: &str, item: &str) -> Result<usize, String> {
    let text = text.trim();
    if item.is_empty() {
        return Err("a comma has no CPU before or after it".to_owned());
    }
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "{item:?} is not a CPU number or a range; expected a list such as 0,2-3"
        ));
    }
    let cpu = text.parse().ok().filter(|&cpu| cpu < CPUS_MAX);
    cpu.ok_or_else(|| too_large(text))
}

fn too_large(cpu: impl std::fmt::Display) -> String {
    format!("CPU {cpu} is above the highest supported, {}", CPUS_MAX - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_keep_their_order() {
        for (text, cpus, canonical) in [
            ("0", &[0][..], "0"),
            ("0,2-3", &[0, 2, 3], "0,2-3"),
            (" 5 , 1 - 2,3\n", &[5, 1, 2, 3], "5,1-3"),
            ("1023-1023", &[1023], "1023"),
        ] {
            assert_eq!(parse_cpu_list(text).as_deref(), Ok(cpus));
            assert_eq!(format_cpu_list(cpus.iter().copied()), canonical);
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (text, cause) in [
            (" ", "is empty"),
            ("0,", "a comma has no CPU"),
            ("0,,1", "a comma has no CPU"),
            ("-1", "\"-1\" is not a CPU number"),
            ("1-", "\"1-\" is not a CPU number"),
            ("0 1", "\"0 1\" is not a CPU number"),
            ("0x3", "\"0x3\" is not a CPU number"),
            ("0-2-4", "\"0-2-4\" is not a CPU number"),
            ("3-1", "reversed: use 1-3"),
            ("0-2,1", "CPU 1 is listed twice"),
            ("8192", "CPU 8192 is above the highest supported, 8191"),
            ("0-99999999999999999999", "above the highest supported"),
        ] {
            let error = parse_cpu_list(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
