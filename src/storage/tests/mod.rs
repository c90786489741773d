//! Tests of the storage as a whole.

mod crash;
mod damage;
mod epoch;
mod formats;
mod harness;
mod images;
mod inspection;
mod losable;
mod outlines;
mod real_disk;
mod repair;
mod reset;
mod restore;
mod rows;
mod snapshot_crash;
mod snapshot_damage;
mod snapshot_rows;
mod snapshots;
mod space;
mod view;
mod work;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use raft_model::*;

use self::harness::*;
use self::images::*;
use self::losable::{Bits, LosableDisk, Trouble, attempts, interrupted, outcomes};
use super::*;
