//! The version of glibc that a program needs. Versions are given as the `N` of `2.N`.
//!
//! Deliberately not here: a parser of ELF. The versions are strings in the program.

use crate::step::Failure;

/// RHEL 9 and Amazon Linux 2023 have this version.
const NEEDED_MAX: u32 = 34;
/// From this version on, glibc has new variants of functions such as `strtol` and `fmod`, and the linker selects them.
/// So no change of the source makes a program that is built there run on older systems.
const UNAVOIDABLE_MIN: u32 = 38;

/// Returns the version that a program needs.
///
/// # Errors
/// The program needs a version above [`NEEDED_MAX`], and the system that built it is not the cause.
pub fn check(program: &[u8]) -> Result<u32, Failure> {
    let needed = newest(program);
    if UNAVOIDABLE_MIN <= needed {
        println!("WARNING: the packages need glibc 2.{needed}. For 2.{NEEDED_MAX}, build them on Debian 12.");
    } else if NEEDED_MAX < needed {
        return Err(Failure::Libc { needed, needed_max: NEEDED_MAX });
    }
    Ok(needed)
}

/// The newest version `2.N` of the C library whose functions a program names.
fn newest(program: &[u8]) -> u32 {
    const MARK: &[u8] = b"GLIBC_2.";
    let number = |rest: &[u8]| {
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        std::str::from_utf8(&rest[..digits]).ok()?.parse().ok()
    };
    let marks = program.windows(MARK.len()).enumerate().filter(|(_, window)| *window == MARK);
    marks.filter_map(|(at, _)| number(&program[at + MARK.len()..])).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_needs_the_newest_c_library_that_its_program_names() {
        assert_eq!(newest(b"..GLIBC_2.4\0GLIBC_2.35\0GLIBC_2.17\0GLIBC_PRIVATE"), 35);
        assert_eq!(newest(b"no library"), 0);
    }

    #[test]
    fn a_program_that_would_not_run_on_rhel_9_is_refused() {
        assert_eq!(check(b"GLIBC_2.17\0GLIBC_2.34\0").ok(), Some(34));
        let refusal = check(b"GLIBC_2.34\0GLIBC_2.35\0").expect_err("it is too new").to_string();
        assert!(refusal.contains("needs glibc 2.35") && refusal.contains("2.34"), "{refusal}");
    }

    #[test]
    fn a_newer_system_can_build_packages_for_itself() {
        assert_eq!(check(b"GLIBC_2.34\0GLIBC_2.39\0").ok(), Some(39));
    }
}
