//! A body string: one string that holds the bodies of some jobs, in a hidden database (`databases.rs`). Like any other
//! string, it can be spilled.
//!
//! ```text
//! name     the number of its first job, 8 bytes, big-endian
//! value    the bodies │ for each job, ascending: number:u64 end:u32 │ count:u32            little-endian
//! ```
//!
//! A large job has such a string from the start. Bodies of small jobs move into one when memory is short
//! (`Tx::queue_spill_bodies`). A body string is immutable, and is deleted with the last job that needs it.

use super::JobNumber;
use base::Reader;

pub(super) const ROW_BYTES: usize = 12;
const COUNT_BYTES: usize = 4;

impl JobNumber {
    /// The name of the string whose first job has this number.
    pub fn string_name(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }
}

/// The string with these bodies, whose numbers ascend.
pub fn encode_bodies(jobs: &[(JobNumber, &[u8])]) -> Vec<u8> {
    let bodies_bytes: usize = jobs.iter().map(|(_, body)| body.len()).sum();
    let mut string = Vec::with_capacity(bodies_bytes + jobs.len() * ROW_BYTES + COUNT_BYTES);
    for (_, body) in jobs {
        string.extend_from_slice(body);
    }
    let mut end = 0;
    for (number, body) in jobs {
        end += body.len() as u32;
        string.extend_from_slice(&number.0.to_le_bytes());
        string.extend_from_slice(&end.to_le_bytes());
    }
    string.extend_from_slice(&(jobs.len() as u32).to_le_bytes());
    string
}

/// The body of a job in such a string; `None` if it is not there.
pub fn find_body(string: &[u8], number: JobNumber) -> Option<&[u8]> {
    let (rest, count) = string.split_last_chunk::<COUNT_BYTES>()?;
    let rows_bytes = (u32::from_le_bytes(*count) as usize).checked_mul(ROW_BYTES)?;
    let (bodies, rows) = rest.split_at(rest.len().checked_sub(rows_bytes)?);
    let row = |index: usize| {
        let mut reader = Reader::new(&rows[index * ROW_BYTES..]);
        Some((reader.u64().ok()?, reader.u32().ok()? as usize))
    };
    let (mut from, mut to) = (0, rows.len() / ROW_BYTES);
    while from < to {
        let middle = usize::midpoint(from, to);
        let (found, end) = row(middle)?;
        if found == number.0 {
            let start = if middle == 0 { 0 } else { row(middle - 1)?.1 };
            return bodies.get(start..end);
        }
        (from, to) = if found < number.0 { (middle + 1, to) } else { (from, middle) };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_body_is_found_by_its_number_and_a_cut_string_has_none() {
        for count in 0..5u64 {
            let bodies: Vec<Vec<u8>> = (0..count).map(|index| vec![index as u8; (index * 7 % 5) as usize]).collect();
            let jobs: Vec<_> =
                (0..count).map(|index| JobNumber(10 + 3 * index)).zip(bodies.iter().map(|body| &body[..])).collect();
            let string = encode_bodies(&jobs);
            for number in 0..30 {
                let wanted = jobs.iter().find(|(one, _)| one.0 == number).map(|(_, body)| *body);
                assert_eq!(find_body(&string, JobNumber(number)), wanted);
            }
            // Whatever is there, nothing panics.
            (0..string.len()).for_each(|cut| _ = find_body(&string[..cut], JobNumber(10)));
        }
    }
}
