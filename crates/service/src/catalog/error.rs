//! Why a node cannot start with its catalog.

use super::CatalogError;
use super::file::FileError;
use crate::users::LoadError;
use std::fmt;

/// Why a node cannot enforce its catalog at startup.
#[derive(Debug)]
pub enum StartError {
    /// The file `CATALOG` cannot be used.
    File(FileError),
    /// The rows in the journal cannot be read.
    Journal(CatalogError),
    /// The configured users cannot be loaded.
    Configuration(LoadError),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::File(error) => error.fmt(f),
            StartError::Journal(error) => error.fmt(f),
            StartError::Configuration(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for StartError {}
