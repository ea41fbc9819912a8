use super::PAGE_BYTES;

pub(crate) const SEGMENT_BYTES_MIN: u64 = 4 << 20;
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// The most pages that a record can address, 64 TiB: 34 bits, less two reserved values.
pub(crate) const PAGES_MAX: u64 = (1 << 34) - 2;

/// The bytes before the first flash segment, if the segment size is not a power of two.
const SHORT_LEAD_IN_BYTES: u64 = 128 << 10;

/// How a disk is divided: a lead-in that holds the superblocks, then the segments. The lead-in has
/// the size of a segment if that size is a power of two, and 128 KiB otherwise.
///
/// A payload is addressed by its page number, which counts through all segments from the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Geometry {
    segment_bytes: u64,
    segments: u32,
}

impl Geometry {
    /// Returns `None` unless the size is whole pages and in range, and every page can be addressed.
    #[must_use]
    pub fn new(segment_bytes: u64, segments: u32) -> Option<Self> {
        let sized = segment_bytes.is_multiple_of(PAGE_BYTES as u64)
            && (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes);
        let pages = u64::from(segments) * (segment_bytes / PAGE_BYTES as u64);
        (sized && segments > 0 && pages <= PAGES_MAX).then_some(Self {
            segment_bytes,
            segments,
        })
    }

    /// Returns the number of bytes before the first flash segment, for a given segment size.
    #[must_use]
    pub fn lead_in_bytes(segment_bytes: u64) -> u64 {
        if segment_bytes.is_power_of_two() {
            segment_bytes
        } else {
            SHORT_LEAD_IN_BYTES
        }
    }

    /// Size of a segment, bytes.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Number of segments.
    #[must_use]
    pub fn segments(&self) -> u32 {
        self.segments
    }

    /// Pages of one segment.
    #[must_use]
    pub fn segment_pages(&self) -> u32 {
        (self.segment_bytes / PAGE_BYTES as u64) as u32
    }

    /// Bytes that a disk must have.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.offset(self.segments, 0)
    }

    /// Where a page of a segment lies on the disk, bytes.
    #[must_use]
    pub fn offset(&self, segment: u32, page: u32) -> u64 {
        Self::lead_in_bytes(self.segment_bytes)
            + u64::from(segment) * self.segment_bytes
            + u64::from(page) * PAGE_BYTES as u64
    }

    /// Converts a page within a flash segment to a page number that counts over all segments.
    #[must_use]
    pub fn page(&self, segment: u32, page: u32) -> u64 {
        u64::from(segment) * u64::from(self.segment_pages()) + u64::from(page)
    }

    /// Splits a store-wide page number into its flash segment and the page within that segment.
    #[must_use]
    pub fn split(&self, page: u64) -> (u32, u32) {
        let pages = u64::from(self.segment_pages());
        ((page / pages) as u32, (page % pages) as u32)
    }
}
