//! Tests of handing directories over to the archive's owner.

use super::*;

#[test]
#[ignore = "needs root"]
fn only_an_empty_directory_is_handed_over() {
    let owner = ArchiveOwner { uid: 65534, gid: 65534, dir_mode: 0o750 };
    let [empty, occupied] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    File::create(occupied.path().join("secret")).unwrap();
    for (dir, expected_uid) in [(empty, owner.uid), (occupied, 0)] {
        owner.adopt_dir(&File::open(&dir).unwrap()).unwrap();
        assert_eq!(dir.path().metadata().unwrap().uid(), expected_uid);
    }
}
