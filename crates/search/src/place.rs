//! Places on earth, and their distances on the sphere that the `GEO` commands use.

use base::number::parse_f64;

const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const LATITUDE_MAX: f64 = 85.051_128_78;

/// A place, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Place {
    pub longitude: f64,
    pub latitude: f64,
}

impl Place {
    pub fn new(longitude: f64, latitude: f64) -> Option<Place> {
        (longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX).then_some(Place { longitude, latitude })
    }

    /// Reads `longitude,latitude`. A space may take the place of the comma.
    pub fn parse(text: &[u8]) -> Option<Place> {
        let mut parts = text.split(|byte| matches!(byte, b',' | b' ')).filter(|part| !part.is_empty());
        Place::new(parse_f64(parts.next()?)?, parse_f64(parts.next()?)?).filter(|_| parts.next().is_none())
    }

    pub fn meters_to(self, other: Place) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude) + narrowing * haversine(self.longitude - other.longitude);
        2.0 * EARTH_RADIUS_METERS * sum.sqrt().min(1.0).asin()
    }

    /// The lowest and the highest latitude within this distance, with a margin for rounding.
    pub fn latitudes_within(self, meters: f64) -> [f64; 2] {
        let degrees = (meters / EARTH_RADIUS_METERS).to_degrees() + 1e-9;
        [self.latitude - degrees, self.latitude + degrees]
    }
}

/// The meters in a unit of length.
pub(crate) fn meters_in(unit: &[u8]) -> Option<f64> {
    match &unit.to_ascii_lowercase()[..] {
        b"m" => Some(1.0),
        b"km" => Some(1000.0),
        b"ft" => Some(0.3048),
        b"mi" => Some(1609.34),
        _ => None,
    }
}
