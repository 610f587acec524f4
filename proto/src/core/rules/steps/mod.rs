//! Single steps that several branches take, in files named after what they do.

pub mod epochs;

pub mod archive;
pub mod by_hand;
pub mod claim;
pub mod configure;
pub mod doubt;
pub mod expiry;
pub mod fence;
pub mod heirs;
pub mod older_data;
pub mod outdated;
pub mod peers;
pub mod reads;
pub mod release;
pub mod remember;
pub mod senders;
pub mod stalls;
pub mod standing;
pub mod stop;
pub mod successor;
pub mod upstream;
pub mod withdraw;
