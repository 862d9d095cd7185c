//! Tests of the request processor: checks with their errors, and requests that depend on prepared
//! changes.

mod checks;
mod conditions;
mod model;
mod multi;
mod reconfig;
mod rules;
mod sessions;
mod size;
mod special_nodes;

use znodefs_wire::Response;

/// Returns the path from the reply to a creation.
fn created_path(response: Response) -> String {
    match response {
        Response::Path(path) | Response::Created { path, .. } => path,
        other => panic!("not the reply to a creation: {other:?}"),
    }
}
