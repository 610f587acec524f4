//! Verifies the checksum of one page, as PostgreSQL does in `storage/checksum_impl.h`.

use std::hash::{DefaultHasher, Hasher};

/// The initial values of the 32 parallel sums.
#[rustfmt::skip]
const OFFSETS: [u32; 32] = [
    0x5B1F_36E9, 0xB852_5960, 0x02AB_50AA, 0x1DE6_6D2A, 0x79FF_467A, 0x9BB9_F8A3, 0x217E_7CD2, 0x83E1_3D2C,
    0xF8D4_474F, 0xE39E_B970, 0x42C6_AE16, 0x9932_16FA, 0x7B09_3B5D, 0x98DA_FF3C, 0xF718_902A, 0x0B1C_9CDB,
    0xE58F_764B, 0x1876_36BC, 0x5D7B_3BB1, 0xE73D_E7DE, 0x92BE_C979, 0xCCA6_C0B2, 0x304A_0979, 0x85AA_43D4,
    0x7831_25BB, 0x6CA8_EAA2, 0xE407_EAC6, 0x4B5C_FC3E, 0x9FBF_8C76, 0x15CA_20BE, 0xF2CA_9FD3, 0x959B_D756,
];

const FNV_PRIME: u32 = 16_777_619;

/// The bytes that add one word to each sum.
const ROW: usize = 4 * OFFSETS.len();

/// What one reading of a page shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// The checksum is right.
    Valid,
    /// The file does not have this page, or has only zeros there, as after an extension.
    Absent,
    /// The checksum is wrong, which may be because the page is being written. The number identifies the content.
    Wrong(u64),
}

/// Judges the page with this number in its relation. The stored checksum is overwritten with zeros.
pub(super) fn judge(page: &mut [u8], number: u32) -> Reading {
    if page.iter().all(|byte| *byte == 0) {
        return Reading::Absent;
    }
    let Some([low, high]) = page.get_mut(8..10) else {
        return Reading::Absent;
    };
    let stored = u16::from_ne_bytes([std::mem::take(low), std::mem::take(high)]);
    if checksum(page, number) == u32::from(stored) {
        return Reading::Valid;
    }
    let mut digest = DefaultHasher::new();
    digest.write(page);
    digest.write_u16(stored);
    Reading::Wrong(digest.finish())
}

fn checksum(page: &[u8], number: u32) -> u32 {
    let mut sums = OFFSETS;
    // Two rows of zeros mix the last words.
    for row in page.as_chunks::<ROW>().0.iter().chain(&[[0; ROW]; 2]) {
        for (sum, word) in sums.iter_mut().zip(row.as_chunks::<4>().0) {
            let mixed = *sum ^ u32::from_ne_bytes(*word);
            *sum = mixed.wrapping_mul(FNV_PRIME) ^ (mixed >> 17);
        }
    }
    sums.iter().fold(number, |all, sum| all ^ sum) % 65_535 + 1
}

/// A page with this byte everywhere, and the right checksum for this number.
#[cfg(test)]
pub(super) fn valid(byte: u8, number: u32) -> Vec<u8> {
    let mut page = vec![byte; 8192];
    page[8..10].fill(0);
    let sum = u16::try_from(checksum(&page, number)).expect("16 bits");
    page[8..10].copy_from_slice(&sum.to_ne_bytes());
    page
}
