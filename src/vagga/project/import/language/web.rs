//! Generates the parts of an initial `vagga.yaml` for Ruby and PHP projects. Packages are installed in the
//! image, at the versions locked by Bundler and Composer.

use vagga_base::yaml::GeneratedYamlValue;

use super::component::ProjectLanguageDir;
use super::database::PostgresServerRequirement;
use super::{StarterVaggaConfig, install, pairs, step};

pub fn add_ruby(
    draft: &mut StarterVaggaConfig,
    component: &ProjectLanguageDir<'_>,
    name: &str,
) -> Result<(), String> {
    let database = PostgresServerRequirement::detect(draft, &component.read_text("Gemfile")?);
    let steps = vec![
        install(&["ruby", "bundler"]),
        step("GemBundle", GeneratedYamlValue::text(component.path("Gemfile"))),
    ];
    draft.add_container(name, steps, database.environ(&[]));
    let (run, test) = (database.prerequisites(&[]), database.test_prerequisites(&[]));
    let mut command = |name_and_description, prerequisites: &[&str], args: &[&str]| {
        draft.add_command(
            component,
            name,
            name_and_description,
            prerequisites,
            &[&["bundle", "exec"], args].concat(),
        );
    };
    if component.has_file("bin/rails") {
        command(("run", "Run the server"), &run, &["rails", "server"]);
        command(("test", "Run the tests"), &test, &["rails", "test"]);
        command(("rails", "Run rails"), &run, &["rails"]);
    } else {
        command(("ruby", "Run Ruby"), &run, &["ruby"]);
        command(("rake", "Run a task"), &run, &["rake"]);
    }
    Ok(())
}

pub fn add_php(
    draft: &mut StarterVaggaConfig,
    component: &ProjectLanguageDir<'_>,
    name: &str,
) -> Result<(), String> {
    let dir = match component.dir.as_str() {
        "" => ".",
        dir => dir,
    };
    let steps = vec![
        install(&["php-cli"]),
        step("ComposerDependencies", pairs(&[("working-dir", dir)])),
    ];
    draft.add_container(name, steps, Vec::new());
    let is_laravel = component.has_file("artisan");
    let run: &[&str] = match component.has_file("public/index.php") {
        _ if is_laravel => &["php", "artisan", "serve"],
        true => &["php", "-S", "127.0.0.1:8000", "-t", "public"],
        false => &["php", "-S", "127.0.0.1:8000"],
    };
    draft.add_command(component, name, ("run", "Run the server"), &[], run);
    if is_laravel {
        draft.add_command(
            component,
            name,
            ("artisan", "Run artisan"),
            &[],
            &["php", "artisan"],
        );
    }
    draft.add_command(component, name, ("php", "Run PHP"), &[], &["php"]);
    Ok(())
}
