//! The image of a list: the bytes that hold it in the journal and in checkpoints.
//!
//! ```text
//! image    count:varint | count × element
//! element  bytes:varint element
//! ```
//!
//! Both forms of a list write the same image, and the reader chooses the form again. An image has no version or
//! checksum: the file around it has both.

use super::{End, List};
use crate::string::Str;
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};

impl List {
    /// Appends the image of the list.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.for_each(|element| put_bytes(out, &element.bytes()));
    }

    /// Rebuilds a list from its image.
    ///
    /// # Errors
    /// The bytes end inside an element, or go on after the last one.
    pub fn decode(image: &[u8]) -> Result<List, Truncated> {
        List::new().filled(image)
    }

    /// Adds the elements of an image to an empty list.
    pub fn filled(mut self, image: &[u8]) -> Result<List, Truncated> {
        let mut reader = Reader::new(image);
        for _ in 0..reader.varint()? {
            self.push(End::Back, Str::of(reader.bytes()?)); // Consumes a byte, so a corrupt count fails quickly.
        }
        if reader.is_empty() { Ok(self) } else { Err(Truncated) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image_of(list: &List) -> Vec<u8> {
        let mut image = Vec::new();
        list.encode(&mut image);
        image
    }

    #[test]
    fn an_image_gives_the_list_back_and_every_cut_is_refused() {
        let mut list = List::new();
        let long = vec![b'l'; 300];
        for element in [&b"a"[..], b"", b"17", b"-3", b"007", &long] {
            list.push(End::Back, Str::of(element));
        }
        let image = image_of(&list);
        assert_eq!(List::decode(&image), Ok(list));
        for cut in 0..image.len() {
            assert!(List::decode(&image[..cut]).is_err(), "cut at {cut}");
        }
        assert!(List::decode(&[&image[..], &[0]].concat()).is_err());
    }

    #[test]
    fn a_count_beyond_the_bytes_is_refused_at_once() {
        let mut image = Vec::new();
        put_varint(&mut image, u64::MAX);
        assert!(List::decode(&image).is_err());
    }
}
