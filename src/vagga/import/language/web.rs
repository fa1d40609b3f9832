//! Starter configuration for Ruby and PHP. Packages are installed in the image, at the versions locked by
//! Bundler and Composer.

use crate::vagga::import::yaml::Yaml;

use super::database::Database;
use super::place::Place;
use super::{install, pairs, step, Draft};

pub fn ruby(draft: &mut Draft, place: &Place<'_>, name: &str) -> Result<(), String> {
    let database = Database::of(draft, &place.text("Gemfile")?);
    let steps = vec![
        install(&["ruby", "bundler"]),
        step("GemBundle", Yaml::text(place.path("Gemfile"))),
    ];
    draft.container(name, steps, database.environ(&[]));
    let (run, test) = (database.before(&[]), database.before_tests(&[]));
    let mut command = |name_and_about, before: &[&str], words: &[&str]| {
        draft.command(
            place,
            name,
            name_and_about,
            before,
            &[&["bundle", "exec"], words].concat(),
        );
    };
    match place.has("bin/rails") {
        true => {
            command(("run", "Run the server"), &run, &["rails", "server"]);
            command(("test", "Run the tests"), &test, &["rails", "test"]);
            command(("rails", "Run rails"), &run, &["rails"]);
        }
        false => {
            command(("ruby", "Run Ruby"), &run, &["ruby"]);
            command(("rake", "Run a task"), &run, &["rake"]);
        }
    }
    Ok(())
}

pub fn php(draft: &mut Draft, place: &Place<'_>, name: &str) -> Result<(), String> {
    let dir = match place.dir.as_str() {
        "" => ".",
        dir => dir,
    };
    let steps = vec![
        install(&["php-cli"]),
        step("ComposerDependencies", pairs(&[("working-dir", dir)])),
    ];
    draft.container(name, steps, Vec::new());
    let is_laravel = place.has("artisan");
    let run: &[&str] = match place.has("public/index.php") {
        _ if is_laravel => &["php", "artisan", "serve"],
        true => &["php", "-S", "127.0.0.1:8000", "-t", "public"],
        false => &["php", "-S", "127.0.0.1:8000"],
    };
    draft.command(place, name, ("run", "Run the server"), &[], run);
    if is_laravel {
        draft.command(place, name, ("artisan", "Run artisan"), &[], &["php", "artisan"]);
    }
    draft.command(place, name, ("php", "Run PHP"), &[], &["php"]);
    Ok(())
}
