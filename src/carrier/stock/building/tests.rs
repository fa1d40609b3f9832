use super::*;
use crate::carrier::reader::Reader;
use crate::image::scan::{describe, describe_file};
use crate::sys::fs::tests::Temp;
use std::os::unix::fs::{symlink, MetadataExt, PermissionsExt};

/// Creates a sample image with several blocks. Returns the temporary directory, the image's path and the
/// destination directory.
fn sample() -> (Temp, PathBuf, PathBuf) {
    let t = Temp::new();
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

fn layout(dir: &Path) -> Rc<Layout> {
    let all = describe(&Root::open(dir).unwrap(), &|uid, gid| (uid, gid)).unwrap();
    Rc::new(Layout::read(&(all.index + &all.attributes)).unwrap())
}

fn named(name: &str, layout: &Layout) -> Image {
    Image {
        name: name.into(),
        id: layout.id.clone(),
        signature: Some("a signature".into()),
    }
}

fn begin(images: &Path, name: &str, layout: &Rc<Layout>, others: &[Other]) -> Building {
    let mut building =
        Building::begin(images, &named(name, layout), layout, others, Reserve::Size(0)).unwrap();
    while !building.search().unwrap() {}
    building
}

fn body(layout: &Layout, from: &Path, wanted: &[usize]) -> Vec<u8> {
    let mut body = (numbers::write(wanted.iter().copied()) + "\n").into_bytes();
    let mut reader = Reader::new(from, layout).unwrap();
    wanted
        .iter()
        .for_each(|number| reader.read(*number, &mut body).unwrap());
    body
}

/// Writes all missing blocks to `assembly` and returns their numbers.
fn complete(building: &mut Building, from: &Path) -> Vec<usize> {
    let missing: Vec<usize> = building.missing().collect();
    assert_eq!(building.take(&body(&building.layout(), from, &missing)), Ok(true));
    missing
}

#[test]
fn an_image_arrives_as_it_was() {
    let (_t, image, images) = sample();
    let layout = layout(&image);
    let mut building = begin(&images, "shop.1", &layout, &[]);
    assert_eq!(building.left(), 5);
    let sound = body(&layout, &image, &[0, 4]);
    let (last, first) = sound.split_last().unwrap();
    for wrong in [
        first.to_vec(),
        [first, &[!last]].concat(),
        [&sound[..], b"x"].concat(),
        b"5\n".into(),
        b"\n".into(),
        vec![],
    ] {
        assert_eq!((building.take(&wrong), building.left()), (Ok(false), 5));
    }
    assert_eq!(complete(&mut building, &image).len(), 5);
    assert!(!images.join("shop.1").exists());
    building.finish().unwrap();
    assert_eq!(self::layout(&images.join("shop.1")).id, layout.id);
    assert_eq!(
        fs::read_to_string(images.join("shop.1.sig")).unwrap(),
        "a signature\n"
    );
    assert_eq!(fs::read_dir(&images).unwrap().count(), 2, "nothing is left");
}

#[test]
fn what_another_image_has_is_not_sent_again_and_damage_does_not_spread() {
    let (_t, image, images) = sample();
    let old = layout(&image);
    let mut building = begin(&images, "shop.1", &old, &[]);
    complete(&mut building, &image);
    building.finish().unwrap();
    let other = Other {
        name: "shop.1".into(),
        layout: old,
    };
    // Change one of the four blocks of `bin/data`, and add a copy of `bin/tool` with a different mode.
    let mut data = fs::read(image.join("bin/data")).unwrap();
    data[40_000] ^= 1;
    fs::write(image.join("bin/data"), data).unwrap();
    fs::write(image.join("more"), "#!/bin/sh\n").unwrap();
    let new = layout(&image);
    let mut building = begin(&images, "shop.2", &new, std::slice::from_ref(&other));
    assert_eq!(complete(&mut building, &image).len(), 1);
    building.finish().unwrap();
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
    let mut building = begin(&images, "shop.3", &newest, &[other]);
    assert!(building.left() >= 2);
    complete(&mut building, &image);
    building.finish().unwrap();
    assert_eq!(fs::read_to_string(tool).unwrap(), "#!/bin/no\n");
}

#[test]
fn half_an_image_goes_on_where_it_was() {
    let (_t, image, images) = sample();
    let layout = layout(&image);
    let mut building = begin(&images, "shop.1", &layout, &[]);
    building.take(&body(&layout, &image, &[0, 3])).unwrap();
    drop(building);
    let mut building = begin(&images, "shop.1", &layout, &[]);
    assert_eq!(complete(&mut building, &image), [1, 2, 4]);
    building.finish().unwrap();
    assert_eq!(self::layout(&images.join("shop.1")).id, layout.id);
}

#[test]
fn a_full_disk_is_told_before_anything_is_written() {
    let (_t, image, images) = sample();
    let layout = layout(&image);
    let why = Building::begin(
        &images,
        &named("shop.1", &layout),
        &layout,
        &[],
        Reserve::Percent(100),
    )
    .unwrap_err();
    assert!(
        why.contains("not enough disk space for shop.1: it needs 97.7KiB"),
        "{why}"
    );
    assert!(!images.exists());
}

#[test]
fn blocks_that_have_moved_in_a_file_are_found_again() {
    let (_t, image, images) = sample();
    let file = image.join("bin/data");
    let described = || {
        let all = describe_file(&File::open(&file).unwrap()).unwrap();
        Rc::new(Layout::read(&(all.index + &all.attributes)).unwrap())
    };
    let old = described();
    let mut building = begin(&images, "shop.1", &old, &[]);
    assert_eq!(complete(&mut building, &file).len(), 25);
    building.finish().unwrap();
    let data = [vec![9; 4096], fs::read(&file).unwrap()].concat();
    fs::write(&file, &data).unwrap();
    let mut building = begin(
        &images,
        "shop.2",
        &described(),
        &[Other {
            name: "shop.1".into(),
            layout: old,
        }],
    );
    assert_eq!(complete(&mut building, &file), [0]);
    building.finish().unwrap();
    assert_eq!(
        (fs::read(images.join("shop.2")).unwrap(), unfinished(&images)),
        (data, vec![])
    );
}
