//! The layout that is shared with RedisBloom, and the rate of false positives.

use bloom::{ItemHash, Shape};

fn contains(shape: &Shape, bits: &[bool], item: &str) -> bool {
    shape.positions(ItemHash::of(item.as_bytes())).any(|mut layer| layer.all(|position| bits[position as usize]))
}

fn add(shape: &mut Shape, bits: &mut Vec<bool>, item: &str) {
    if shape.is_full() {
        *shape = shape.grown().expect("it scales");
    }
    bits.resize(8 * shape.bytes() as usize, false);
    shape
        .positions(ItemHash::of(item.as_bytes()))
        .take(1)
        .flatten()
        .for_each(|position| bits[position as usize] = true);
    shape.layers.last_mut().expect("it has a layer").item_count += 1;
}

/// The example of BF.SCANDUMP in the command reference of Redis.
#[test]
fn header_and_bits_are_those_of_redis() {
    let header = b"\x01\0\0\0\0\0\0\0\x01\0\0\0\x05\0\0\0\x02\0\0\0\x08\0\0\0\0\0\0\0@\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\
        \x9a\x99\x99\x99\x99\x99\xa9?J\xf7\xd4\x9e\xde\xf0\x18@\x05\0\0\0\n\0\0\0\0\0\0\0\0";
    let (mut shape, mut bits) = (Shape::new(10, 0.1, Some(2)).expect("it is small"), Vec::new());
    add(&mut shape, &mut bits, "item1");
    let word = bits.iter().rev().fold(0, |word, bit| word << 1 | u64::from(*bit));
    assert_eq!(&word.to_le_bytes(), b"\x01\x08\0\x80\0\x04 \0");
    assert_eq!(shape.encode(), header);
    assert_eq!(Shape::decode(header), Ok(shape));
    for at in 0..header.len() {
        assert!(Shape::decode(&header[..at]).is_err());
        for byte in 0..=u8::MAX {
            let mut changed = *header;
            changed[at] = byte;
            if let Ok(shape) = Shape::decode(&changed) {
                let shape = shape.grown().unwrap_or(shape);
                assert!(shape.positions(ItemHash::of(b"x")).flatten().all(|position| position < 8 * shape.bytes()));
            }
        }
    }
}

#[test]
fn a_million_items_keep_the_requested_rate() {
    const COUNT: u64 = 1_000_000;
    for (capacity, rate, expansion) in [(COUNT, 0.01, None), (COUNT, 0.001, Some(2)), (100, 0.01, Some(2))] {
        let (mut shape, mut bits) = (Shape::new(capacity, rate, expansion).expect("it fits"), Vec::new());
        (0..COUNT).for_each(|number| add(&mut shape, &mut bits, &format!("item:{number}")));
        let found = |prefix| (0..COUNT).filter(|number| contains(&shape, &bits, &format!("{prefix}:{number}"))).count();
        let ratio = found("other") as f64 / COUNT as f64 / rate;
        println!("capacity {capacity}, rate {rate}, expansion {expansion:?}: {ratio:.2} times the rate");
        assert!(ratio <= 1.2);
        assert_eq!(found("item") as u64, COUNT);
    }
}
