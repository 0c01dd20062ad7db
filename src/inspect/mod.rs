pub(crate) mod settled;
