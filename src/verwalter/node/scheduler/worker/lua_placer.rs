//! Gives the Lua toolbox the placer of `verwalter_decisions`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use mlua::{Either, Error, FromLua, Lua, Table, UserData, UserDataMethods, Value as LuaValue};
use serde_json::Value;
use verwalter_decisions::applications::{self, ApplicationScheduler};
use verwalter_decisions::placement::spread::{Candidate, spread};
use verwalter_decisions::placement::{InstanceCounts, Pin, Placer, Resource, Resources, SpreadRequest};

use super::lua_json::JsonObjectMetatables;
use super::outcome::SchedulerLogTailBuffer;

/// The fields of `state` that are not converted, because they are large. `place_applications` gets its part of `runtime`.
const LARGE_FIELDS: [&str; 2] = ["runtime", "metrics"];

/// The field `placer` of a plan.
struct LuaPlacer {
    placer: Placer,
    input: Value,
    applications: Value,
    metatables: JsonObjectMetatables,
    log: Rc<RefCell<SchedulerLogTailBuffer>>,
}

/// Adds `new_placer(state, reserve)` and `spread(hosts, count, before, options)` to the table `host`.
pub fn add_functions(
    lua: &Lua,
    host: &Table,
    metatables: JsonObjectMetatables,
    log: Rc<RefCell<SchedulerLogTailBuffer>>,
) -> mlua::Result<()> {
    let new_placer = lua.create_function(move |_, (state, reserve): (Table, Option<Table>)| {
        let mut input = Value::Null;
        for (name, value) in state.pairs::<String, LuaValue>().flatten() {
            if LARGE_FIELDS.contains(&name.as_str()) {
                continue;
            }
            match metatables.to_json(&value) {
                Ok(value) => input[name] = value,
                Err(e) if name == "parents" || name == "peers" => {
                    return Err(Error::runtime(format!("invalid state.{name}: {e}")));
                }
                // A scheduler may have added its own values to `state`, such as functions.
                Err(_) => {}
            }
        }
        Ok(LuaPlacer {
            placer: Placer::new(&input, &resources("reserve", reserve)?).map_err(Error::runtime)?,
            input,
            applications: Value::Null,
            metatables: metatables.clone(),
            log: log.clone(),
        })
    })?;
    host.set("new_placer", new_placer)?;
    host.set("spread", lua.create_function(spread_over_hosts)?)
}

impl UserData for LuaPlacer {
    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_method("is_drained", |_, this, host: String| {
            Ok(this.placer.is_drained(&host))
        });
        methods.add_method_mut("change", |_, this, (role, text): (String, String)| {
            this.placer.record_change(&role, &text);
            Ok(())
        });
        methods.add_method_mut(
            "choose",
            |_, this, (options, count, before): (Table, u32, InstanceCounts)| {
                Ok(this.placer.choose(&request(&options)?, count, &before))
            },
        );
        methods.add_method_mut("place", |_, this, options: Table| {
            let placement = this.placer.place(&request(&options)?);
            this.flush_log();
            Ok((placement.placed, placement.serving, placement.missing))
        });
        methods.add_method_mut("place_applications", |_, this, runtime: LuaValue| {
            this.input["runtime"] = this.metatables.to_json(&runtime).map_err(Error::runtime)?;
            let placed = ApplicationScheduler::default().place(&this.input, &mut this.placer);
            this.flush_log();
            this.applications = placed.map_err(Error::runtime)?;
            Ok(())
        });
        methods.add_method_mut("finish", |lua, this, drained_nodes: LuaValue| {
            let nodes = this.metatables.to_json(&drained_nodes).map_err(Error::runtime)?;
            let schedule =
                applications::finish(&this.input, &mut this.placer, this.applications.clone(), &nodes);
            this.metatables.to_lua(lua, &schedule)
        });
    }
}

impl LuaPlacer {
    fn flush_log(&mut self) {
        for line in self.placer.log.drain(..) {
            self.log.borrow_mut().push_line(&line);
        }
    }
}

/// Reads an option. As usual in Lua, `false` also means that it is absent.
fn option<T: FromLua>(options: &Table, name: &str) -> mlua::Result<Option<T>> {
    match options.get::<LuaValue>(name)? {
        LuaValue::Nil | LuaValue::Boolean(false) => Ok(None),
        _ => options
            .get(name)
            .map_err(|e| Error::runtime(format!("invalid option `{name}`: {e}"))),
    }
}

fn resources(name: &str, table: Option<Table>) -> mlua::Result<Resources> {
    let mut resources = Resources::new();
    for pair in table.iter().flat_map(Table::pairs::<String, LuaValue>) {
        let (kind, value) = pair?;
        let amount = value.as_f64().or(value.as_i64().map(|amount| amount as f64));
        match (kind.as_str(), amount.filter(|amount| *amount >= 0.0)) {
            ("memory", Some(amount)) => resources.insert(Resource::Memory, amount),
            ("cpus", Some(amount)) => resources.insert(Resource::Cpus, amount),
            _ => {
                return Err(Error::runtime(format!(
                    "{name} = {{ {kind} = {} }}: expected memory (in MiB) or cpus, with a non-negative number",
                    value.to_string()?
                )));
            }
        };
    }
    Ok(resources)
}

/// Reads the option `at_most`, which is a number or a number for each node. Lua's numbers include `math.huge`.
fn limits(options: &Table) -> mlua::Result<(Option<u32>, InstanceCounts)> {
    Ok(
        match option::<Either<f64, BTreeMap<String, f64>>>(options, "at_most")? {
            None => (None, InstanceCounts::new()),
            Some(Either::Left(limit)) => (Some(limit as u32), InstanceCounts::new()),
            Some(Either::Right(limits)) => (
                None,
                limits
                    .into_iter()
                    .map(|(host, limit)| (host, limit as u32))
                    .collect(),
            ),
        },
    )
}

/// Reads the options of `plan:spread`, to which the toolbox has added `role`, `daemon`, `count` and `pin`.
fn request(options: &Table) -> mlua::Result<SpreadRequest> {
    let duration = |name| {
        let secs = option::<f64>(options, name)?;
        Ok::<_, Error>(secs.map(|secs| Duration::try_from_secs_f64(secs.max(0.0)).unwrap_or(Duration::MAX)))
    };
    let pin = match option::<Table>(options, "pin")? {
        Some(pin) => Some(Pin {
            placed: pin.get("placed")?,
            missing: pin.get("missing")?,
            reason: pin.get("reason")?,
        }),
        None => None,
    };
    let (max_per_node, max_by_host) = limits(options)?;
    Ok(SpreadRequest {
        role: options.get("role")?,
        service: options.get("daemon")?,
        instances: options.get("count")?,
        hosts: option(options, "hosts")?,
        max_per_node,
        max_by_host,
        needs: resources("needs", option(options, "needs")?)?,
        once: options.get("once")?,
        off_after: duration("off_after")?,
        grace: duration("grace")?,
        is_graceful: options.get("graceful")?,
        rebalance: options.get("balance")?,
        preferred_host: option(options, "prefer")?,
        pin,
    })
}

/// Implements `cluster.spread`.
fn spread_over_hosts(
    _: &Lua,
    (hosts, count, before, options): (Vec<String>, f64, BTreeMap<String, f64>, Table),
) -> mlua::Result<(InstanceCounts, u32)> {
    let zones: BTreeMap<String, String> = option(&options, "zones")?.unwrap_or_default();
    let load: BTreeMap<String, f64> = option(&options, "load")?.unwrap_or_default();
    let preferred: Option<String> = option(&options, "prefer")?;
    let (max_per_node, max_by_host) = limits(&options)?;
    let candidates = hosts.iter().map(|host| Candidate {
        host,
        zone: zones.get(host).map_or("", String::as_str),
        load: load.get(host).copied().unwrap_or_default(),
        max_instances: max_by_host
            .get(host)
            .copied()
            .or(max_per_node)
            .unwrap_or(u32::MAX),
        instances: before.get(host).map_or(0, |count| *count as u32),
        is_preferred: preferred.as_ref() == Some(host),
    });
    Ok(spread(candidates.collect(), count as u32))
}
