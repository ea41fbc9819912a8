//! Kafka's four compression codecs, in the framings that its clients use.

use std::borrow::Cow;
use std::io::{self, Read, Write};

use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use crate::Error;

const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// No compression.
    None,
    /// One or more gzip members.
    Gzip,
    /// One raw block, or the blocks of the Java client's framing.
    Snappy,
    /// An LZ4 frame.
    Lz4,
    /// One or more Zstandard frames.
    Zstd,
}

impl Codec {
    /// Returns the codec that the attributes of a batch name.
    pub fn of(attributes: u16) -> Result<Self, Error> {
        let number = attributes & 0x07;
        let codecs = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];
        let codec = codecs.get(usize::from(number));
        codec.copied().ok_or(Error::UnknownCodec(number))
    }

    /// Returns `data` in a form that every Kafka client reads.
    pub fn compress(self, data: &[u8]) -> Result<Cow<'_, [u8]>, Error> {
        Ok(Cow::Owned(match self {
            Self::None => return Ok(Cow::Borrowed(data)),
            Self::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
                encoder.write_all(data)?;
                encoder.finish()?
            }
            Self::Snappy => snap::raw::Encoder::new()
                .compress_vec(data)
                .map_err(io::Error::from)?,
            Self::Lz4 => {
                // The Java client refuses linked blocks.
                let frame = FrameInfo::new()
                    .block_mode(BlockMode::Independent)
                    .block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
                encoder.write_all(data)?;
                encoder.finish().map_err(io::Error::from)?
            }
            Self::Zstd => zstd::bulk::compress(data, 0)?,
        }))
    }

    /// Returns the records of a batch, unless they expand to more than `bytes_max`.
    pub fn decompress(self, data: &[u8], bytes_max: usize) -> Result<Cow<'_, [u8]>, Error> {
        Ok(Cow::Owned(match self {
            Self::None => return Ok(Cow::Borrowed(data)),
            Self::Gzip => read_all(flate2::bufread::MultiGzDecoder::new(data), bytes_max)?,
            Self::Snappy => read_snappy(data, bytes_max)?,
            Self::Lz4 => read_all(FrameDecoder::new(data), bytes_max)?,
            Self::Zstd => read_all(zstd::Decoder::with_buffer(data)?, bytes_max)?,
        }))
    }
}

fn read_all(decoder: impl Read, bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut output = Vec::new();
    let mut limited = decoder.take((bytes_max as u64).saturating_add(1));
    if limited.read_to_end(&mut output)? > bytes_max {
        return Err(Error::TooLarge(bytes_max));
    }
    Ok(output)
}

/// Decompresses Snappy in either form: the Java client's framed blocks, or librdkafka's raw block.
fn read_snappy(data: &[u8], bytes_max: usize) -> Result<Vec<u8>, Error> {
    let mut output = Vec::new();
    let mut expand = |block: &[u8]| {
        let start = output.len();
        let length = snap::raw::decompress_len(block).map_err(io::Error::from)?;
        if length > bytes_max - start {
            return Err(Error::TooLarge(bytes_max));
        }
        output.resize(start + length, 0);
        let done = snap::raw::Decoder::new().decompress(block, &mut output[start..]);
        done.map(drop).map_err(|error| Error::Codec(error.into()))
    };
    if data.starts_with(XERIAL_MAGIC) {
        let cut_short = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let mut rest = data.get(XERIAL_HEADER_BYTES..).ok_or_else(cut_short)?;
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk().ok_or_else(cut_short)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (block, tail) = tail.split_at_checked(length).ok_or_else(cut_short)?;
            expand(block)?;
            rest = tail;
        }
    } else {
        expand(data)?;
    }
    Ok(output)
}
