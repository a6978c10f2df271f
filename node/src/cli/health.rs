//! `quorate node health`: runs the liveness or readiness probe and reports the result in the exit
//! code, for operators, supervisors and load balancers.

use quorate_admin::AdminClient;
use quorate_admin::api::{Code, Problem};

use super::text::one_line;
use super::{Failure, Output};

pub(super) async fn run(
    client: AdminClient,
    liveness_only: bool,
    output: &Output,
) -> Result<(), Failure> {
    if liveness_only {
        return match client.is_alive().await? {
            true => output.line("the node is alive"),
            false => Err(Problem::new(Code::Unavailable, "liveness check failed").into()),
        };
    }
    let (is_ready, report) = client.readiness().await?;
    // The report has one line per health check. `one_line` blanks out control characters, because
    // a line may quote an error from an external discovery server, such as etcd.
    report
        .lines()
        .try_for_each(|line| output.line(&one_line(line)))?;
    match is_ready {
        true => Ok(()),
        false => Err(Problem::new(Code::Unavailable, "the node is not ready").into()),
    }
}
