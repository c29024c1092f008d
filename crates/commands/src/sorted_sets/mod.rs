//! Commands on sorted sets, and on places on earth, which are members of sorted sets.
//!
//! | file            | what it does                                                 |
//! |-----------------|--------------------------------------------------------------|
//! | `scores.rs`     | ZADD, ZSCORE, ZRANK, ZREM: members by name                   |
//! | `range.rs`      | ZRANGE, ZCOUNT, ZREMRANGEBYSCORE: members between two bounds |
//! | `bounds.rs`     | bounds as clients write them                                 |
//! | `pop.rs`        | ZPOPMIN, ZPOPMAX, ZMPOP                                      |
//! | `removal.rs`    | removes a range of members, for `range.rs` and `pop.rs`      |
//! | `blocking.rs`   | BZPOPMIN, BZPOPMAX, BZMPOP: wait for members                 |
//! | `combine.rs`    | ZUNION, ZINTER, ZDIFF and their STORE forms                  |
//! | `walk.rs`       | ZSCAN, ZRANDMEMBER                                           |
//! | `geo.rs`        | GEOADD, GEODIST, GEOHASH, GEOPOS                             |
//! | `geo_search.rs` | GEOSEARCH, GEORADIUS                                         |
//! | `geo_cells.rs`  | converts places to scores and back                           |
//! | `geo_shape.rs`  | circles, boxes and polygons on earth                         |

pub(crate) mod blocking;
mod bounds;
pub mod combine;
pub mod gathered;
mod geo;
mod geo_cells;
pub mod geo_search;
mod geo_shape;
pub mod pop;
pub mod range;
mod removal;
pub mod scores;
pub mod walk;

use engine::spec::Spec;

/// The rows of this folder, file by file.
pub(crate) static ROWS: &[&[Spec]] = &[
    scores::COMMANDS,
    range::COMMANDS,
    pop::COMMANDS,
    blocking::COMMANDS,
    combine::COMMANDS,
    walk::COMMANDS,
    geo::COMMANDS,
    geo_search::COMMANDS,
];
