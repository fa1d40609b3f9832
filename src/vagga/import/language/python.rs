//! Starter configuration for Python. Packages are installed in the image, from the project's lock file if it
//! has one.

use crate::vagga::import::yaml::Yaml;

use super::database::Database;
use super::place::Place;
use super::{install, pairs, step, Draft};

/// Requirements files that list development dependencies.
const FOR_DEVELOPMENT: [&str; 4] = [
    "requirements-dev.txt",
    "dev-requirements.txt",
    "requirements/dev.txt",
    "requirements/development.txt",
];
/// Files that may contain the application's entry point, in order of precedence.
const PROGRAMS: [&str; 5] = ["main.py", "app.py", "app/main.py", "src/main.py", "api/main.py"];

pub fn add(draft: &mut Draft, place: &Place<'_>, name: &str) -> Result<(), String> {
    let mut manifests = String::new();
    let listed = ["pyproject.toml", "requirements.txt", "Pipfile"];
    for file in listed.into_iter().chain(FOR_DEVELOPMENT) {
        manifests += &place.text(file)?;
    }
    let manifests = manifests.to_lowercase();
    let database = Database::of(draft, &manifests);
    let mut variables = vec![
        ("LANG", "C.UTF-8"),
        ("PYTHONDONTWRITEBYTECODE", "1"),
        ("PYTHONUNBUFFERED", "1"),
    ];
    let source = format!("/work/{}", place.path("src"));
    if place.has_dir("src") {
        variables.push(("PYTHONPATH", &source));
    }
    draft.container(name, steps(place, &manifests), database.environ(&variables));

    let run = database.before(&[]);
    let program = place.first(&PROGRAMS);
    let module = program
        .unwrap_or("main.py")
        .trim_end_matches(".py")
        .replace('/', ".");
    let served = format!("{module}:app");
    let is_django = place.has("manage.py");
    let mut command = |name_and_about, before: &[&str], words: &[&str]| {
        draft.command(place, name, name_and_about, before, words);
    };
    let serve = ("run", "Run the server with automatic reload");
    match program {
        _ if is_django => {
            command(serve, &run, &["python3", "manage.py", "runserver"]);
            command(("manage", "Run manage.py"), &run, &["python3", "manage.py"]);
        }
        Some(_) if manifests.contains("fastapi") || manifests.contains("uvicorn") => {
            command(serve, &run, &["python3", "-m", "uvicorn", &served, "--reload"]);
        }
        Some(_) if manifests.contains("flask") => {
            command(
                serve,
                &run,
                &["python3", "-m", "flask", "--app", &module, "run", "--debug"],
            );
        }
        Some(file) => command(("run", "Run the program"), &run, &["python3", file]),
        None => command(("py", "Run Python"), &run, &["python3"]),
    }
    let tests: &[&str] = match manifests.contains("pytest") {
        true => &["python3", "-m", "pytest"],
        false if is_django => &["python3", "manage.py", "test"],
        false => &["python3", "-m", "unittest"],
    };
    let about = match manifests.contains("pytest") {
        true => "Run the tests; `-k WORD` selects tests by name",
        false => "Run the tests",
    };
    command(("test", about), &database.before_tests(&[]), tests);
    Ok(())
}

/// Returns the build steps that install the dependencies. uv installs from its own lock file and from the
/// lock files of Poetry and Pipenv.
fn steps(place: &Place<'_>, manifests: &str) -> Vec<Yaml> {
    const INSTALL: &str = "uv pip install --system --break-system-packages -r";
    let by_uv = |files: &[&str], list: &str| {
        let enter = match place.dir.as_str() {
            "" => String::new(),
            dir => format!("cd {dir} && "),
        };
        let mut steps = vec![
            install(&["python3", "ca-certificates"]),
            step("Py3Install", Yaml::texts(["uv"])),
        ];
        let depends = |file: &&str| step("Depends", Yaml::text(place.path(file)));
        steps.extend(files.iter().map(depends));
        steps.push(step("Sh", Yaml::text(format!("{enter}{list}"))));
        steps
    };
    if place.has("uv.lock") {
        let list = format!("uv export --quiet --frozen --no-emit-project | {INSTALL} -");
        by_uv(&["pyproject.toml", "uv.lock"], &list)
    } else if place.has("poetry.lock") {
        let list =
            format!("uvx --quiet --with poetry-plugin-export poetry export --all-groups | {INSTALL} -");
        by_uv(&["pyproject.toml", "poetry.lock"], &list)
    } else if place.has("Pipfile.lock") {
        by_uv(
            &["Pipfile.lock"],
            &format!("uvx --quiet pipenv requirements --dev | {INSTALL} -"),
        )
    } else if place.has("requirements.txt") {
        let files = ["requirements.txt"].into_iter().chain(FOR_DEVELOPMENT);
        let files = files.filter(|file| place.has(file));
        let lists = files.map(|file| step("Py3Requirements", Yaml::text(place.path(file))));
        let settings = step("PipConfig", pairs(&[("dependencies", "true")]));
        [install(&["python3"]), settings]
            .into_iter()
            .chain(lists)
            .collect()
    } else if place.has("pyproject.toml") {
        let group = match manifests.contains("[dependency-groups]\ndev") {
            true => " --group dev",
            false => "",
        };
        by_uv(
            &["pyproject.toml"],
            &format!("{INSTALL} pyproject.toml --all-extras{group}"),
        )
    } else {
        let list = format!("uvx --quiet pipenv requirements --dev | {INSTALL} -");
        by_uv(&["Pipfile"], &format!("uvx --quiet pipenv lock && {list}"))
    }
}
