//! Tests of handing directories over to the archive's owner.

use raft_archive::ObjectStore;

use super::super::directory::DirectoryStore;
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

#[test]
#[ignore = "needs root"]
fn directory_that_is_not_handed_over_yet_does_not_hide_the_owner() {
    let archive = tempfile::tempdir().unwrap();
    fchown(File::open(&archive).unwrap(), Some(65534), Some(65534)).unwrap();
    let dirs = [archive.path().join("bases"), archive.path().to_owned()];
    std::fs::create_dir(&dirs[0]).unwrap();
    assert_eq!(ArchiveOwner::find(&dirs).map(|owner| owner.uid), Some(65534));

    // Root's own archive may be in another user's directory.
    File::create(dirs[0].join("backup")).unwrap();
    assert!(ArchiveOwner::find(&dirs).is_none());
}

#[test]
#[ignore = "needs root"]
fn directory_that_appears_during_the_search_does_not_hide_the_owner() {
    let archive = tempfile::tempdir().unwrap();
    fchown(File::open(&archive).unwrap(), Some(65534), Some(65534)).unwrap();
    let dirs = [archive.path().join("bases"), archive.path().to_owned()];
    std::thread::scope(|scope| {
        let creator = scope.spawn(|| {
            for _ in 0..3000 {
                std::fs::create_dir(&dirs[0]).unwrap();
                std::fs::remove_dir(&dirs[0]).unwrap();
            }
        });
        while !creator.is_finished() {
            assert_eq!(ArchiveOwner::find(&dirs).map(|owner| owner.uid), Some(65534));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn write_completes_an_interrupted_handover_but_follows_no_link() {
    let [archive, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    fchown(File::open(&archive).unwrap(), Some(65534), Some(65534)).unwrap();
    std::fs::create_dir(archive.path().join("bases")).unwrap();
    std::os::unix::fs::symlink(&outside, archive.path().join("link")).unwrap();
    let store = DirectoryStore::new(archive.path().to_owned());

    store.create("bases/file").unwrap().finish().unwrap();
    assert_eq!(archive.path().join("bases").metadata().unwrap().uid(), 65534);
    store.create("link/file").unwrap().finish().unwrap_err();
    assert_eq!(outside.path().metadata().unwrap().uid(), 0);
}
