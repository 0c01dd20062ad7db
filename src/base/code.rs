//! The check codes that are used outside the check's own module.

pub(crate) const META_001: &str = "META_001";
pub(crate) const META_002: &str = "META_002";
pub(crate) const META_006: &str = "META_006";
pub(crate) const META_007: &str = "META_007";
pub(crate) const META_101: &str = "META_101";
pub(crate) const META_103: &str = "META_103";
pub(crate) const META_104: &str = "META_104";
pub(crate) const META_105: &str = "META_105";
pub(crate) const META_106: &str = "META_106";
pub(crate) const META_107: &str = "META_107";
pub(crate) const SERVER_008: &str = "SERVER_008";
pub(crate) const META_108: &str = "META_108";
pub(crate) const META_109: &str = "META_109";
/// A test alert.
pub(crate) const METAWATCH_000: &str = "METAWATCH_000";
