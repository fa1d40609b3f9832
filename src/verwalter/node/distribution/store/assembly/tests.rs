use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use common::image::scan::{describe, describe_file};
use sys::testing::TestTempDir;
use verwalter_model::distribution::reader::ImageBlockReader;

use super::*;

/// Creates a sample image with several blocks. Returns the temporary directory, the image's path and the
/// destination directory.
fn sample() -> (TestTempDir, PathBuf, PathBuf) {
    let t = TestTempDir::new();
    let (image, images) = (t.0.join("image"), t.0.join("images/shop"));
    fs::create_dir_all(image.join("bin/empty")).unwrap();
    let data: Vec<u8> = (0..100_000u32).map(|n| (n / 7 % 251) as u8).collect();
    fs::write(image.join("bin/data"), data).unwrap();
    fs::write(image.join("bin/tool"), "#!/bin/sh\n").unwrap();
    fs::write(image.join("nothing"), "").unwrap();
    fs::set_permissions(image.join("bin/tool"), fs::Permissions::from_mode(0o4711)).unwrap();
    fs::set_permissions(image.join("bin"), fs::Permissions::from_mode(0o1555)).unwrap();
    symlink("/etc/passwd", image.join("link")).unwrap();
    (t, image, images)
}

fn layout(dir: &Path) -> Rc<ImageBlockLayout> {
    let all = describe(&ConfinedRootDir::open(dir).unwrap(), &|uid, gid| (uid, gid)).unwrap();
    Rc::new(ImageBlockLayout::parse(&(all.index + &all.attributes)).unwrap())
}

fn manifest_image(name: &str, layout: &ImageBlockLayout) -> ReleaseManifestImageRef {
    ReleaseManifestImageRef {
        name: name.into(),
        id: layout.id.clone(),
        signature: Some("a signature".into()),
    }
}

fn start_assembly(
    images: &Path,
    name: &str,
    layout: &Rc<ImageBlockLayout>,
    reusable_images: &[ReusableImage],
) -> ImageAssembler {
    let mut assembly = ImageAssembler::start(
        images,
        &manifest_image(name, layout),
        layout,
        reusable_images,
        DiskSpaceReserve::Size(0),
    )
    .unwrap();
    assembly.search();
    assembly
}

impl ImageAssembler {
    fn search(&mut self) {
        while !matches!(self.phase, AssemblyPhase::Download) {
            self.step().unwrap();
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        assert!(!self.awaits_blocks());
        while !self.advance()? {}
        Ok(())
    }
}

fn read_batch(layout: &ImageBlockLayout, from: &Path, block_numbers: &[usize]) -> Vec<u8> {
    let mut body = (block_ranges::encode(block_numbers.iter().copied()) + "\n").into_bytes();
    let mut reader = ImageBlockReader::new(from, layout).unwrap();
    block_numbers
        .iter()
        .for_each(|number| reader.read(*number, &mut body).unwrap());
    body
}

/// Writes all missing blocks to `assembly` and returns their numbers.
fn send_missing_blocks(assembly: &mut ImageAssembler, from: &Path) -> Vec<usize> {
    let missing: Vec<usize> = assembly.missing().collect();
    assert_eq!(
        assembly.write_batch(&read_batch(&assembly.layout(), from, &missing)),
        Ok(true)
    );
    missing
}

#[test]
fn assembled_image_matches_source() {
    let (_t, image, images) = sample();
    let layout = layout(&image);
    let mut assembly = start_assembly(&images, "shop.1", &layout, &[]);
    assert_eq!(assembly.missing_count(), 5);
    let valid = read_batch(&layout, &image, &[0, 4]);
    let (last, first) = valid.split_last().unwrap();
    for invalid in [
        first.to_vec(),
        [first, &[!last]].concat(),
        [&valid[..], b"x"].concat(),
        b"5\n".into(),
        b"\n".into(),
        vec![],
    ] {
        assert_eq!(
            (assembly.write_batch(&invalid), assembly.missing_count()),
            (Ok(false), 5)
        );
    }
    assert_eq!(send_missing_blocks(&mut assembly, &image).len(), 5);
    assert!(!images.join("shop.1").exists());
    assembly.finish().unwrap();
    assert_eq!(self::layout(&images.join("shop.1")).id, layout.id);
    assert_eq!(
        fs::read_to_string(images.join("shop.1.sig")).unwrap(),
        "a signature\n"
    );
    assert_eq!(fs::read_dir(&images).unwrap().count(), 2, "nothing is left");
}

#[test]
fn preloaded_blocks_are_not_transferred_again() {
    let (t, image, images) = sample();
    let layout = layout(&image);
    let mut blocks = PreloadedBlocks::create(&t.0, MonotonicTime::ZERO).unwrap();
    let data = fs::read(image.join("bin/data")).unwrap();
    let mut preloaded = Vec::from_iter(data.chunks(32 << 10));
    preloaded.insert(1, b"no file has this block");
    for batch in preloaded.chunks(2) {
        blocks.add(batch, MonotonicTime::ZERO).unwrap();
    }
    let (blocks, reference) = (Rc::new(blocks), manifest_image("shop.1", &layout));
    let assembly = ImageAssembler::start(&images, &reference, &layout, &[], DiskSpaceReserve::Size(0));
    let mut assembly = assembly.unwrap().with_preloaded(Some(Rc::clone(&blocks)));
    assembly.search();
    assert_eq!(
        Rc::strong_count(&blocks),
        1,
        "the disk space is freed after the search"
    );
    assert_eq!(send_missing_blocks(&mut assembly, &image), [4]);
    assembly.finish().unwrap();
    assert_eq!(self::layout(&images.join("shop.1")).id, layout.id);
}

#[test]
fn reuses_blocks_of_other_images_but_not_corrupt_ones() {
    let (_t, image, images) = sample();
    let old = layout(&image);
    let mut assembly = start_assembly(&images, "shop.1", &old, &[]);
    send_missing_blocks(&mut assembly, &image);
    assembly.finish().unwrap();
    let other = ReusableImage {
        name: "shop.1".into(),
        layout: old,
    };
    // Change one of the four blocks of `bin/data`, and add a copy of `bin/tool` with a different mode.
    let mut data = fs::read(image.join("bin/data")).unwrap();
    data[40_000] ^= 1;
    fs::write(image.join("bin/data"), data).unwrap();
    fs::write(image.join("more"), "#!/bin/sh\n").unwrap();
    let new = layout(&image);
    let deleted = ReusableImage {
        name: "shop.0".into(),
        ..other.clone()
    };
    let mut assembly = start_assembly(&images, "shop.2", &new, &[other.clone(), deleted]);
    assert_eq!(send_missing_blocks(&mut assembly, &image).len(), 1);
    assembly.finish().unwrap();
    let inode = |path: &str| fs::metadata(images.join(path)).unwrap().ino();
    assert_eq!(inode("shop.1/bin/tool"), inode("shop.2/bin/tool"));
    assert_ne!(inode("shop.1/bin/data"), inode("shop.2/bin/data"));
    assert_eq!(layout(&images.join("shop.2")).id, new.id);

    // Corrupt a file in the old image.
    let tool = images.join("shop.1/bin/tool");
    fs::set_permissions(images.join("shop.2/bin"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::remove_file(images.join("shop.2/bin/tool")).unwrap();
    fs::write(&tool, "#!/bin/no\n").unwrap();
    fs::write(image.join("more"), "x").unwrap();
    let newest = layout(&image);
    let mut assembly = start_assembly(&images, "shop.3", &newest, &[other]);
    assert!(assembly.missing_count() >= 2);
    send_missing_blocks(&mut assembly, &image);
    assembly.finish().unwrap();
    assert_eq!(fs::read_to_string(tool).unwrap(), "#!/bin/no\n");
}

#[test]
fn no_index_is_loaded_after_the_predecessor() {
    let (_t, image, _) = sample();
    let (unrelated, old) = (layout(&image.join("bin/empty")), layout(&image));
    fs::write(image.join("more"), "one line").unwrap();
    let mut candidates = [&unrelated, &old, &old].into_iter().map(|layout| ReusableImage {
        name: "shop.1".into(),
        layout: Rc::clone(layout),
    });
    assert_eq!(
        sufficient_reusable_images(&layout(&image), &mut candidates).len(),
        2
    );
    assert_eq!(candidates.count(), 1);
}

#[test]
fn partial_download_is_resumed() {
    let (_t, image, images) = sample();
    let layout = layout(&image);
    let mut assembly = start_assembly(&images, "shop.1", &layout, &[]);
    assembly
        .write_batch(&read_batch(&layout, &image, &[0, 3]))
        .unwrap();
    drop(assembly);
    let mut assembly = start_assembly(&images, "shop.1", &layout, &[]);
    assert_eq!(send_missing_blocks(&mut assembly, &image), [1, 2, 4]);
    assembly.finish().unwrap();
    assert_eq!(self::layout(&images.join("shop.1")).id, layout.id);
}

#[test]
fn equal_blocks_are_transferred_once_and_large_equal_files_stored_once() {
    if !nix::unistd::geteuid().is_root() {
        return sys::testing::skip("needs root to give files another owner");
    }
    let (_t, image, images) = sample();
    let sample_blocks = layout(&image).block_count();
    fs::write(image.join("box"), vec![7; 1 << 20]).unwrap();
    for (from, to) in [("box", "bin/ls"), ("box", "bin/sh"), ("bin/data", "small")] {
        fs::hard_link(image.join(from), image.join(to)).unwrap();
    }
    for name in ["table1", "table2"] {
        let file = File::create(image.join(name)).unwrap();
        file.set_len(1 << 20).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        std::os::unix::fs::fchown(&file, Some(1), None).unwrap();
    }
    let layout = layout(&image);
    let mut assembly = start_assembly(&images, "shop.1", &layout, &[]);
    assert_eq!(
        send_missing_blocks(&mut assembly, &image).len(),
        sample_blocks + 2
    );
    // The transfer is interrupted after the links were created.
    while !assembly.path().join("box").exists() {
        assembly.step().unwrap();
    }
    start_assembly(&images, "shop.1", &layout, &[]).finish().unwrap();
    let own = ReusableImage {
        name: "shop.1".into(),
        layout: Rc::clone(&layout),
    };
    let links = |path: &str| fs::metadata(images.join(path)).unwrap().nlink();
    assert_eq!(
        ["shop.1/box", "shop.1/small", "shop.1/table1"].map(links),
        [3, 1, 1]
    );
    start_assembly(&images, "shop.2", &layout, &[own])
        .finish()
        .unwrap();
    assert_eq!(links("shop.2/bin/ls"), 6);
    for name in ["shop.1", "shop.2"] {
        assert_eq!(self::layout(&images.join(name)).id, layout.id);
    }
}

#[test]
fn full_disk_is_reported_before_writing() {
    let (_t, image, images) = sample();
    let layout = layout(&image);
    let error = ImageAssembler::start(
        &images,
        &manifest_image("shop.1", &layout),
        &layout,
        &[],
        DiskSpaceReserve::Percent(100),
    )
    .unwrap_err();
    assert!(
        error.contains("not enough disk space for shop.1: it needs 97.7KiB"),
        "{error}"
    );
    assert!(!images.exists());
}

#[test]
fn moved_blocks_in_single_file_image_are_reused() {
    let (_t, image, images) = sample();
    let file = image.join("bin/data");
    let described = || {
        let all = describe_file(&File::open(&file).unwrap()).unwrap();
        Rc::new(ImageBlockLayout::parse(&(all.index + &all.attributes)).unwrap())
    };
    let old = described();
    let mut assembly = start_assembly(&images, "shop.1", &old, &[]);
    assert_eq!(send_missing_blocks(&mut assembly, &file).len(), 25);
    assembly.finish().unwrap();
    let data = [vec![9; 4096], fs::read(&file).unwrap()].concat();
    fs::write(&file, &data).unwrap();
    let mut assembly = start_assembly(
        &images,
        "shop.2",
        &described(),
        &[ReusableImage {
            name: "shop.1".into(),
            layout: old,
        }],
    );
    assert_eq!(send_missing_blocks(&mut assembly, &file), [0]);
    assembly.finish().unwrap();
    assert_eq!(
        (fs::read(images.join("shop.2")).unwrap(), partial_images(&images)),
        (data, vec![])
    );
}

/// Installs the sample image, and starts to assemble a successor that links all its files.
fn start_successor(image: &Path, images: &Path) -> ImageAssembler {
    let old = layout(image);
    let mut assembly = start_assembly(images, "shop.1", &old, &[]);
    send_missing_blocks(&mut assembly, image);
    assembly.finish().unwrap();
    fs::write(image.join("more"), "").unwrap();
    let base = ReusableImage {
        name: "shop.1".into(),
        layout: old,
    };
    start_assembly(images, "shop.2", &layout(image), &[base])
}

fn bytes_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
    counters.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
fn final_check_does_not_read_linked_files_again() {
    if !Path::new("/proc/thread-self/io").exists() {
        return sys::testing::skip("needs a kernel with I/O accounting");
    }
    let (_t, image, images) = sample();
    let mut assembly = start_successor(&image, &images);
    let before = bytes_read();
    assembly.finish().unwrap();
    assert!(bytes_read() - before < 10_000);
    assert_eq!(layout(&images.join("shop.2")).id, layout(&image).id);
}

#[test]
fn final_check_notices_a_file_that_changed_after_it_was_linked() {
    let (_t, image, images) = sample();
    let mut assembly = start_successor(&image, &images);
    fs::write(images.join("shop.1/bin/data"), vec![1; 100_000]).unwrap();
    let file = File::open(images.join("shop.1/bin/data")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    let error = assembly.finish().unwrap_err();
    assert!(error.contains("differs"), "{error}");
    assert!(!images.join("shop.2").exists());
}

#[test]
fn final_check_notices_an_extra_file_and_the_changed_mode_of_a_linked_file() {
    let changes: [fn(PathBuf) -> io::Result<()>; 2] = [
        |dir| fs::write(dir.join("bin/extra"), ""),
        |dir| fs::set_permissions(dir.join("bin/data"), fs::Permissions::from_mode(0o4777)),
    ];
    for change in changes {
        let (_t, image, images) = sample();
        let mut assembly = start_successor(&image, &images);
        change(assembly.path()).unwrap();
        assert!(assembly.finish().unwrap_err().contains("differs"));
    }
}

#[test]
fn large_file_is_linked_copied_and_verified_in_small_steps() {
    if !Path::new("/proc/thread-self/io").exists() {
        return sys::testing::skip("needs a kernel with I/O accounting");
    }
    let (t, image, images) = sample();
    fs::write(image.join("model"), vec![7; 1 << 20]).unwrap();
    let layout = layout(&image);
    let mut assembly = start_assembly(&images, "shop.1", &layout, &[]);
    send_missing_blocks(&mut assembly, &image);
    assembly.finish().unwrap();
    let (description, index_file) = (layout.description(), t.0.join("index"));
    fs::write(&index_file, description.index + &description.attributes).unwrap();
    let own = ReusableImage {
        name: "shop.1".into(),
        layout: Rc::clone(&layout),
    };
    let foreign = ForeignImage {
        image_dir: images.clone(),
        name: "shop.1".into(),
        index_file,
        index_bytes: 3000,
    };
    for (name, own, foreign, links) in [
        ("shop.2", vec![own], vec![], 2),
        ("staging.1", vec![], vec![foreign], 1),
    ] {
        let started = ImageAssembler::start(
            &images,
            &manifest_image(name, &layout),
            &layout,
            &own,
            DiskSpaceReserve::Size(0),
        );
        let mut assembly = started.unwrap().with_foreign_images(foreign);
        let mut before = bytes_read();
        while !assembly.step().unwrap() {
            assert!(!assembly.awaits_blocks() && bytes_read() - before < 200_000);
            before = bytes_read();
        }
        assert_eq!(self::layout(&images.join(name)).id, layout.id);
        assert_eq!(
            fs::metadata(images.join(name).join("model")).unwrap().nlink(),
            links
        );
    }
}
