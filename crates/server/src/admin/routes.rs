//! The table of routes.
//!
//! To add a route, add a match arm here. Policies need none: their routes come from
//! [`POLICY_FIELDS`](crate::catalog::POLICY_FIELDS).

use pelton_control::letters::Fate;
use pelton_shard::broker::{KeyChange, SeekKind};
use pelton_wire::Domain;

use super::access::Access;
use super::context::Context;
use super::handlers::cluster::{ownership, placement};
use super::handlers::monitoring::{explain, health, metrics, overview, reports, stats, trace};
use super::handlers::settings::policies::Scope;
use super::handlers::settings::{permissions, policies, properties, rates, schemas};
use super::handlers::subscriptions::{backlog, letters, steering, subscription_properties};
use super::handlers::topics::{compaction, delete, partitions};
use super::handlers::{
    backup, cluster, messages, namespaces, subscriptions, tenants, topics, unsupported,
};
use super::response::HttpError;
use super::route::{Handler, Owner, Route, Unsupported, on};
use super::target::{Namespace, Subscription, Topic};
use crate::auth::Right;
use crate::catalog::{PolicyField, QUOTA_POLICY};

const REPLICATED: Unsupported = Unsupported {
    parameter: "replicated",
    reason: "there is no geo-replication",
};
const IS_GLOBAL: Unsupported = Unsupported {
    parameter: "isGlobal",
    ..REPLICATED
};
const BUNDLE: Unsupported = Unsupported {
    parameter: "bundle",
    reason: "there are no namespace bundles",
};

/// Returns the route of a decoded path.
pub(super) fn find<'a>(path: &[&'a str]) -> Route<'a> {
    match *path {
        [] => server_wide().get(overview::page),
        ["metrics"] => server_wide().get(metrics::page),
        ["pelton", "overview"] => server_wide().get(overview::get),
        ["pelton", "explain"] => server_wide()
            .get(explain::get)
            .handled_by(Owner::OfParameter),
        ["pelton", "cluster"] => server_wide().get(ownership::get),
        ["pelton", "cluster", "shards", shard, "pin"] => server_wide()
            .put(move |cx| placement::pin(cx, shard))
            .delete(move |cx| placement::unpin(cx, shard)),
        ["pelton", "cluster", "nodes", node, "drain"] => server_wide()
            .put(move |cx| placement::drain(cx, node))
            .delete(move |cx| placement::resume(cx, node)),
        ["pelton", "trace"] => server_wide().get(trace::get).handled_by(Owner::OfParameter),
        ["pelton", "backup"] => Route::new(Access::Superuser).post(backup::create).untimed(),
        ["pelton", ..] => server_wide().fail(unknown(path)),
        ["lookup", "v2", "topic", domain, tenant, name, local] => {
            lookup(domain, Namespace { tenant, name }, local)
        }
        ["admin", "v2", ref rest @ ..] => admin(rest),
        _ => Route::new(Access::Superuser).fail(unknown(path)),
    }
}

fn lookup<'a>(domain: &str, ns: Namespace<'a>, local: &'a str) -> Route<'a> {
    let route = Route::new(Access::Superuser).readable_by(any_right(ns));
    let domain = match domain {
        "persistent" => Domain::Persistent,
        "non-persistent" => Domain::NonPersistent,
        _ => return route.fail(unknown(&[domain])),
    };
    let topic = move |cx| Topic::resolve(cx, domain, ns, local);
    route
        .get(on(topic, topics::lookup))
        .within(ns)
        .handled_by(Owner::OfTopic(domain, ns, local))
}

/// Routes below `/admin/v2`.
fn admin<'a>(path: &[&'a str]) -> Route<'a> {
    let route = server_wide();
    match *path {
        // Health probes carry no credentials.
        ["brokers", "health"] => Route::new(Access::Public).get(health::check_with_room),
        ["brokers", "ready"] => Route::new(Access::Public).get(health::check),
        ["brokers", "dispatchRate"] => route
            .get(rates::get_server)
            .post_or_put(rates::set_server)
            .delete(rates::unset_server),
        ["brokers", "configuration"] => route.get(cluster::setting_names),
        ["brokers", "configuration", "values" | "runtime"] => route.get(cluster::settings),
        ["brokers", "configuration", name] => {
            route.delete(move |cx| cluster::configure(cx, name, None))
        }
        ["brokers", "configuration", name, value] => {
            route.post(move |cx| cluster::configure(cx, name, Some(value)))
        }
        ["brokers"] => route.get(cluster::brokers),
        ["brokers", "leaderBroker"] => route.get(cluster::leader),
        ["brokers", "version"] => route.get(cluster::version),
        ["brokers", name] => route.get(move |cx| cluster::brokers_of(cx, name)),
        // These include the addresses of the clients of every namespace.
        ["broker-stats", "topics"] => Route::new(Access::Superuser).get(reports::all_topics),
        ["clusters"] => route.get(cluster::list),
        ["clusters", name] => route.get(move |cx| cluster::get(cx, name)),
        ["clusters", name, "namespaceIsolationPolicies", "brokers"] => {
            route.get(move |cx| cluster::isolated_brokers(cx, name))
        }
        [
            "clusters",
            name,
            "failureDomains" | "namespaceIsolationPolicies",
            ref rest @ ..,
        ] => {
            let rule = rest.last().copied();
            route.get(move |cx| cluster::placement_rules(cx, name, rule))
        }
        ["tenants"] => route.get(tenants::list),
        // The record names the roles that administer the tenant.
        ["tenants", tenant] => route
            .readable_by(administers(tenant))
            .get(move |cx| tenants::get(cx, tenant))
            .post(move |cx| tenants::update(cx, tenant))
            .put(move |cx| tenants::create(cx, tenant))
            .delete(move |cx| tenants::delete(cx, tenant))
            .untimed(),
        ["brokers" | "clusters" | "tenants", ..] => route.fail(unknown(path)),
        ["namespaces", tenant] => route.get(move |cx| tenants::namespaces(cx, tenant)),
        ["namespaces", tenant, name, ref rest @ ..] => namespace(Namespace { tenant, name }, rest),
        ["schemas", tenant, name, ref rest @ ..] => schema(Namespace { tenant, name }, rest),
        ["persistent", tenant, name, ref rest @ ..] => {
            domain(Domain::Persistent, Namespace { tenant, name }, rest)
        }
        ["non-persistent", tenant, name, ref rest @ ..] => {
            domain(Domain::NonPersistent, Namespace { tenant, name }, rest)
        }
        _ => Route::new(Access::Superuser).fail(unknown(path)),
    }
}

/// Routes below `namespaces/{tenant}/{namespace}`.
fn namespace<'a>(ns: Namespace<'a>, path: &[&'a str]) -> Route<'a> {
    let route = administered(ns);
    match *path {
        [] => Route::new(administers(ns.tenant))
            .readable_by(Access::Right(&[Right::Admin], ns))
            .get(move |cx| namespaces::get(cx, ns))
            .put(move |cx| namespaces::create(cx, ns))
            .delete(move |cx| namespaces::delete(cx, ns))
            .untimed(),
        ["clearBacklog"] => route
            .post(move |cx| namespaces::clear_backlog(cx, ns, None))
            .untimed(),
        ["clearBacklog", name] => route
            .post(move |cx| namespaces::clear_backlog(cx, ns, Some(name)))
            .untimed(),
        ["unsubscribe", name] => route
            .post(move |cx| namespaces::unsubscribe(cx, ns, name))
            .untimed(),
        ["unload"] => route.put(move |cx| namespaces::unload(cx, ns)).untimed(),
        ["topics"] => route
            .readable_by(any_right(ns))
            .get(move |cx| namespaces::topics_by_mode(cx, ns)),
        ["permissions"] => route.get(move |cx| permissions::of_namespace(cx, ns)),
        ["permissions", role] => route
            .post_or_put(move |cx| permissions::grant(cx, ns, role))
            .delete(move |cx| permissions::revoke(cx, ns, role)),
        [name] => policy(
            route,
            move |cx| async move { Scope::namespace(cx, ns) },
            name,
        )
        .untimed(),
        _ => route.fail(unknown(path)),
    }
}

/// Routes below `schemas/{tenant}/{namespace}`.
fn schema<'a>(ns: Namespace<'a>, path: &[&'a str]) -> Route<'a> {
    let route = administered(ns).readable_by(any_right(ns));
    let [local, ref rest @ ..] = *path else {
        return route.fail(unknown(path));
    };
    let named = move |cx| Topic::resolve(cx, Domain::Persistent, ns, local);
    let topic = move |cx| async move { schemas::resolve(named(cx).await?).await };
    let exact = move |cx| async move { schemas::resolve_exactly(named(cx).await?).await };
    let route = match *rest {
        ["schema"] => route
            .get(on(topic, |it| schemas::get(it, None)))
            .post(on(topic, schemas::upload))
            .delete(on(exact, schemas::delete)),
        ["schemas"] => route.get(on(topic, schemas::list)),
        ["version"] => Route::new(any_right(ns))
            .post(on(topic, schemas::version))
            .read_only(),
        ["compatibility"] => Route::new(any_right(ns))
            .post(on(topic, schemas::compatibility))
            .read_only(),
        ["schema", version] => route.get(on(topic, move |it| schemas::get(it, Some(version)))),
        _ => route.fail(unknown(rest)),
    };
    route.handled_by(Owner::OfTopic(Domain::Persistent, ns, local))
}

/// Routes below `{domain}/{tenant}/{namespace}`.
fn domain<'a>(domain: Domain, ns: Namespace<'a>, path: &[&'a str]) -> Route<'a> {
    match *path {
        [] => Route::new(Access::Superuser)
            .readable_by(any_right(ns))
            .get(move |cx| namespaces::topics(cx, ns, Some(domain)))
            .within(ns)
            .refuse(BUNDLE),
        // This is also a valid topic name.
        ["partitioned"] => topic(domain, ns, "partitioned", &[])
            .handled_by(Owner::OfTopic(domain, ns, "partitioned"))
            .reads_handled_by(Owner::Any)
            .readable_by(any_right(ns))
            .get(move |cx| namespaces::partitioned_topics(cx, ns, domain)),
        [local, ref rest @ ..] => {
            topic(domain, ns, local, rest).handled_by(Owner::OfTopic(domain, ns, local))
        }
    }
}

/// Routes below a topic. Those `on(single, ..)` must be called for each partition separately.
fn topic<'a>(domain: Domain, ns: Namespace<'a>, local: &'a str, path: &[&'a str]) -> Route<'a> {
    let route = administered(ns);
    let any = move |cx| Topic::resolve(cx, domain, ns, local);
    let single = move |cx| async move { any(cx).await?.unpartitioned().await };
    match *path {
        [] => route
            .put(on(any, topics::create))
            .delete(on(any, delete::unpartitioned)),
        ["partitions"] => route
            .readable_by(any_right(ns))
            .get(on(any, partitions::get))
            .post(on(any, partitions::grow))
            .put(on(any, partitions::create))
            .delete(on(any, delete::partitions)),
        ["partitioned-stats"] => route.get(on(any, stats::partitioned)),
        ["partitioned-internalStats"] => route.get(on(any, stats::partitioned_internal)),
        ["createMissedPartitions"] => route.post(on(any, partitions::create_missed)),
        ["terminate", "partitions"] => route.post(on(any, partitions::terminate)).untimed(),
        ["truncate"] => route.delete(on(any, subscriptions::truncate)),
        ["trim"] => route.post(on(any, backlog::trim)),
        ["compaction"] => route
            .get(on(any, compaction::status))
            .put(on(any, compaction::start)),
        ["lastMessageId"] => route.get(on(single, messages::last_id)),
        ["messageid", time] => route.get(on(single, move |it| messages::id_at(it, time))),
        ["peek"] => route.get(on(single, messages::backlogs)),
        ["examinemessage"] => route.get(on(single, messages::examine)),
        ["ledger", ledger, "entry", entry] => {
            route.get(on(single, move |it| messages::by_id(it, ledger, entry)))
        }
        ["properties"] => route
            .get(on(any, properties::get))
            .put(on(any, properties::update))
            .delete(on(any, properties::remove)),
        ["internal-info"] => route.get(on(any, reports::internal_info)),
        ["permissions"] => route.get(on(any, permissions::of_topic)),
        ["stats"] => route.get(on(single, stats::get)),
        ["internalStats"] => route.get(on(single, stats::internal)),
        ["terminate"] => route.post(on(single, topics::terminate)),
        ["unload"] => route.put(on(any, partitions::unload)).untimed(),
        ["subscriptions"] => route.get(on(any, subscriptions::list)),
        ["all_subscription", "expireMessages", age] => {
            route.post(on(any, move |it| subscriptions::expire_all(it, age)))
        }
        ["subscription", name] => {
            let sub = move |cx| async move { Subscription::resolve(any(cx).await?, name).await };
            route
                .put(on(sub, subscription_properties::create_subscription))
                .delete(on(sub, delete::subscription))
                .refuse(REPLICATED)
        }
        ["subscription", name, ref rest @ ..] => subscription(route, any, name, rest),
        // Pulsar's form of this path, which cannot name a subscription called "subscription".
        [name, "dispatchRate"] => subscription(route, any, name, &path[1..]),
        ["permissions", role] => route
            .post_or_put(on(any, move |it| permissions::grant_on_topic(it, role)))
            .delete(on(any, move |it| permissions::revoke_on_topic(it, role))),
        [name] => {
            let scope = move |cx| async move { Scope::topic(any(cx).await?).await };
            policy(route, scope, name).refuse(IS_GLOBAL)
        }
        _ => route.fail(unknown(path)),
    }
}

/// Routes below `{topic}/subscription/{name}`.
fn subscription<'a>(
    route: Route<'a>,
    topic: impl Handler<'a, &'a Context, Topic<'a>> + Copy,
    name: &'a str,
    path: &[&'a str],
) -> Route<'a> {
    let sub = move |cx| async move { Subscription::resolve(topic(cx).await?, name).await };
    let single = move |cx| async move {
        Subscription::resolve(topic(cx).await?.unpartitioned().await?, name).await
    };
    match *path {
        ["position", n] => route.get(on(single, move |it| messages::peek(it, n))),
        ["expireMessages"] => route.post(on(single, subscriptions::expire_through)),
        ["analyzeBacklog"] => route.post(on(sub, backlog::analyze)).read_only(),
        ["explain"] => route.get(on(single, explain::subscription)),
        ["dispatchRate"] => route
            .get(on(sub, rates::get_subscription))
            .post_or_put(on(sub, rates::set_subscription))
            .delete(on(sub, rates::unset_subscription))
            .refuse(IS_GLOBAL),
        ["properties"] => route
            .get(on(sub, subscription_properties::get))
            .put(on(sub, subscription_properties::replace)),
        ["pause"] => route.post(on(sub, |it| steering::set_paused(it, true))),
        ["pause", millis] => route.post(on(sub, move |it| steering::pause_for(it, millis))),
        ["resume"] => route.post(on(sub, |it| steering::set_paused(it, false))),
        ["pauseKey"] => route.post(on(sub, |it| steering::set_key_paused(it, true))),
        ["pauseKey", millis] => route.post(on(sub, move |it| steering::pause_key_for(it, millis))),
        ["resumeKey"] => route.post(on(sub, |it| steering::set_key_paused(it, false))),
        ["keyRate"] => route
            .post_or_put(on(sub, steering::set_key_rate))
            .delete(on(sub, |it| {
                steering::change_key(it, KeyChange::Rate(None))
            })),
        ["keyConcurrency"] => route
            .post_or_put(on(sub, steering::set_key_concurrency))
            .delete(on(sub, |it| {
                steering::change_key(it, KeyChange::Concurrency(None))
            })),
        ["retryNow"] => route.post(on(single, steering::retry_now)).untimed(),
        ["deadLetters"] => route.get(on(sub, letters::peek)),
        ["returnDeadLetters"] => route
            .post(on(sub, |it| letters::settle(it, Fate::Return)))
            .untimed(),
        ["discardDeadLetters"] => route
            .post(on(sub, |it| letters::settle(it, Fate::Discard)))
            .untimed(),
        ["skip_all"] => route.post(on(sub, subscriptions::skip_all)),
        ["skip", count] => route.post(on(sub, move |it| subscriptions::skip(it, count))),
        ["expireMessages", age] => route.post(on(sub, move |it| subscriptions::expire(it, age))),
        ["resetcursor"] => route.post(on(sub, |it| subscriptions::seek(it, None, SeekKind::Plain))),
        ["resetcursor", time] => route.post(on(sub, move |it| {
            subscriptions::seek(it, Some(time), SeekKind::Plain)
        })),
        ["rewind"] => route.post(on(sub, |it| {
            subscriptions::seek(it, None, SeekKind::Rewind)
        })),
        ["rewind", time] => route.post(on(sub, move |it| {
            subscriptions::seek(it, Some(time), SeekKind::Rewind)
        })),
        _ => route.fail(unknown(path)),
    }
}

/// The route of a policy field on a namespace or topic.
fn policy<'a>(
    route: Route<'a>,
    scope: impl Handler<'a, &'a Context, Scope<'a>> + Copy,
    name: &'a str,
) -> Route<'a> {
    match PolicyField::find(name) {
        Some(field) if field.name() == QUOTA_POLICY => route
            .get(on(scope, move |it| policies::get_quota(it, field, name)))
            .post_or_put(on(scope, move |it| policies::set_quota(it, name)))
            .delete(on(scope, policies::unset_quota)),
        Some(field) => route
            .get(on(scope, move |it| policies::get(it, field)))
            .post_or_put(on(scope, move |it| policies::set(it, field, name)))
            .delete(on(scope, move |it| policies::unset(it, field))),
        None if name == "policies" => route.get(on(scope, policies::list)),
        None => route.fail(unsupported::feature(name).unwrap_or_else(|| policies::unknown(name))),
    }
}

/// A route that any authenticated role may read and only a superuser may change.
fn server_wide<'a>() -> Route<'a> {
    Route::new(Access::Superuser).readable_by(Access::Authenticated)
}

/// A route that requires the namespace's admin right.
fn administered(ns: Namespace<'_>) -> Route<'_> {
    Route::new(Access::Right(&[Right::Admin], ns)).within(ns)
}

/// The access of a tenant's `adminRoles`. No other role can be granted a right in a namespace without a
/// name.
fn administers(tenant: &str) -> Access<'_> {
    Access::Right(&[Right::Admin], Namespace { tenant, name: "" })
}

/// The access to routes that producers and consumers need for HTTP lookups.
fn any_right(ns: Namespace<'_>) -> Access<'_> {
    Access::Right(Right::ANY, ns)
}

fn unknown(path: &[&str]) -> HttpError {
    // The segments in between are the user's names.
    let inner = path.strip_prefix(&["admin", "v3"]).unwrap_or(path);
    let mut ends = inner.first().into_iter().chain(inner.last());
    let feature = ends.find_map(|it| unsupported::feature(it));
    feature
        .unwrap_or_else(|| HttpError::not_found(format!("no route matches {:?}", path.join("/"))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::request::Request;

    #[test]
    fn requests_about_a_topic_go_to_its_owner() {
        let (topic, query) = (Some("persistent://a/b/t"), Request::of_query("topic=q"));
        for (request, expected) in [
            ("GET /admin/v2/persistent/a/b/t/stats", topic),
            (
                "POST /admin/v2/persistent/a/b/t/subscription/s/skip_all",
                topic,
            ),
            (
                "PUT /admin/v2/non-persistent/a/b/t",
                Some("non-persistent://a/b/t"),
            ),
            ("POST /admin/v2/schemas/a/b/t/compatibility", topic),
            ("GET /lookup/v2/topic/persistent/a/b/t", topic),
            ("GET /pelton/explain", Some("q")),
            ("GET /pelton/cluster", None),
            ("GET /admin/v2/persistent/a/b", None),
            ("GET /admin/v2/persistent/a/b/partitioned", None),
            (
                "PUT /admin/v2/persistent/a/b/partitioned",
                Some("persistent://a/b/partitioned"),
            ),
        ] {
            let (method, path) = request.split_once(" /").unwrap();
            let route = find(&Vec::from_iter(path.split('/')));
            let found = route.topic(&method.parse().unwrap(), &query).ok();
            assert_eq!(found, Some(expected.map(String::from)), "{request}");
        }
    }

    #[test]
    fn only_a_change_needs_space_in_a_cluster() {
        for (request, expected) in [
            ("GET /admin/v2/schemas/a/b/t/schema", false),
            ("POST /admin/v2/schemas/a/b/t/schema", true),
            ("POST /admin/v2/schemas/a/b/t/version", false),
            ("POST /admin/v2/schemas/a/b/t/compatibility", false),
            (
                "POST /admin/v2/persistent/a/b/t/subscription/s/analyzeBacklog",
                false,
            ),
            (
                "POST /admin/v2/persistent/a/b/t/subscription/s/skip_all",
                true,
            ),
            ("DELETE /admin/v2/persistent/a/b/t", true),
            ("DELETE /admin/v2/persistent/a/b/t/stats", false),
        ] {
            let (method, path) = request.split_once(" /").unwrap();
            let route = find(&Vec::from_iter(path.split('/')));
            assert_eq!(
                route.may_write(&method.parse().unwrap()),
                expected,
                "{request}"
            );
        }
    }

    #[test]
    fn writes_require_more_access_than_reads() {
        let ns = Namespace {
            tenant: "a",
            name: "b",
        };
        let (any, admin) = (
            Access::Right(Right::ANY, ns),
            Access::Right(&[Right::Admin], ns),
        );
        for (request, expected) in [
            ("GET /admin/v2/brokers/health", Access::Public),
            ("GET /metrics", Access::Authenticated),
            ("HEAD /metrics", Access::Authenticated),
            ("GET /", Access::Authenticated),
            ("POST /", Access::Superuser),
            ("GET /admin/v2/broker-stats/topics", Access::Superuser),
            ("POST /pelton/backup", Access::Superuser),
            ("POST /admin/v2/brokers/dispatchRate", Access::Superuser),
            ("GET /admin/v2/persistent/a/b/partitioned", any),
            ("DELETE /admin/v2/persistent/a/b/partitioned", admin),
            ("GET /admin/v2/persistent/a/b/t/partitions", any),
            ("POST /admin/v2/persistent/a/b/t/partitions", admin),
            ("GET /admin/v2/persistent/a/b/t/stats", admin),
            ("DELETE /admin/v2/persistent/a/b/t", admin),
            ("GET /lookup/v2/topic/persistent/a/b/t", any),
            ("POST /admin/v2/namespaces/a/b/permissions/r", admin),
            ("GET /admin/v2/schemas/a/b/t/schema", any),
            ("POST /admin/v2/schemas/a/b/t/schema", admin),
            ("DELETE /admin/v2/tenants/a", Access::Superuser),
            ("GET /admin/v2/namespaces/a/b", admin),
            ("GET /admin/v2/persistent/a/b/t/examinemessage", admin),
            ("POST /admin/v2/schemas/a/b/t/compatibility", any),
            ("GET /something/new", Access::Superuser),
        ] {
            let (method, path) = request.split_once(" /").unwrap();
            let route = find(&Vec::from_iter(path.split_terminator('/')));
            assert_eq!(
                route.access(&method.parse().unwrap()),
                expected,
                "{request}"
            );
        }
    }
}
