//! The points of a hash ring, in buckets of neighboring places, so that a change moves only a few.

/// The number of buckets changes when their mean size leaves this range.
const BUCKET_POINTS: std::ops::RangeInclusive<usize> = 4..=32;

/// A consumer's bid for a place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Point {
    pub(super) place: u16,
    pub(super) owner: u32,
}

/// Ordered by place, and then by arrival.
#[derive(Debug)]
pub(super) struct Points {
    /// Indexed by `place >> shift`.
    buckets: Vec<Vec<Point>>,
    shift: u32,
    len: usize,
}

impl Points {
    pub(super) fn new() -> Points {
        Points {
            buckets: vec![Vec::new()],
            shift: u16::BITS,
            len: 0,
        }
    }

    pub(super) fn insert(&mut self, point: Point) {
        let bucket = &mut self.buckets[usize::from(point.place) >> self.shift];
        bucket.insert(bucket.partition_point(|it| it.place <= point.place), point);
        self.len += 1;
        if self.shift > 0 && self.len > BUCKET_POINTS.end() * self.buckets.len() {
            self.rebuild(self.shift - 1);
        }
    }

    pub(super) fn remove(&mut self, point: Point) {
        let bucket = &mut self.buckets[usize::from(point.place) >> self.shift];
        let at = bucket.iter().position(|it| *it == point);
        bucket.remove(at.expect("a point of the ring"));
        self.len -= 1;
        if self.shift < u16::BITS && self.len < BUCKET_POINTS.start() * self.buckets.len() {
            self.rebuild(self.shift + 1);
        }
    }

    fn rebuild(&mut self, shift: u32) {
        let mut buckets = vec![Vec::new(); 1 << (u16::BITS - shift)];
        for point in self.iter() {
            buckets[usize::from(point.place) >> shift].push(point);
        }
        (self.buckets, self.shift) = (buckets, shift);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Point> {
        self.buckets.iter().flatten().copied()
    }

    /// Returns the first point at or above `place`, wrapping around.
    #[inline]
    pub(super) fn next(&self, place: u16) -> Option<Point> {
        let index = usize::from(place) >> self.shift;
        let bucket = &self.buckets[index];
        let near = bucket.get(bucket.partition_point(|it| it.place < place));
        near.copied().or_else(|| self.after_bucket(index))
    }

    #[cold]
    fn after_bucket(&self, index: usize) -> Option<Point> {
        let mut later = self.buckets[index + 1..].iter().chain(&self.buckets);
        later.find_map(|it| it.first().copied())
    }

    /// Returns the highest place below `place` that has a point.
    pub(super) fn below(&self, place: u16) -> Option<u16> {
        let earlier = self.buckets[..=usize::from(place) >> self.shift].iter();
        earlier.flatten().map(|it| it.place).rfind(|&it| it < place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_neighbors_survive_growing_and_shrinking() {
        let point = |owner: u32| Point {
            place: ((owner % 400).pow(2) % 60_000 + 100) as u16,
            owner,
        };
        let (mut points, mut model) = (Points::new(), Vec::new());
        for owner in (0..1_000).chain(0..1_000) {
            let point = point(owner);
            if model.contains(&point) {
                points.remove(point);
                model.retain(|it| *it != point);
            } else {
                points.insert(point);
                model.push(point);
                model.sort_by_key(|it| it.place);
            }
            assert_eq!(Vec::from_iter(points.iter()), model);
            for place in [0, point.place, point.place + 1, u16::MAX] {
                let (below, above) = model.split_at(model.partition_point(|it| it.place < place));
                assert_eq!(points.next(place), above.first().or(below.first()).copied());
                assert_eq!(points.below(place), below.last().map(|it| it.place));
            }
        }
        assert_eq!(points.buckets.len(), 1);
    }
}
