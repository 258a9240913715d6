//! Fetches what `dr status` and `dr report` are made from.

use cluster_proto::v1;
use cluster_proto::v1::admin_client::AdminClient;
use cluster_proto::v1::drills_client::DrillsClient;
use cluster_proto::v1::events_client::EventsClient;
use cluster_proto::v1::follow_events_reply::Told;
use cluster_proto::v1::handoffs_client::HandoffsClient;
use tonic::{Response, Status};

use crate::client::{Channel, Client};
use crate::exit::CliError;

/// Far above what a member retains.
const MAX_EVENTS: usize = 100_000;

/// The records of one member.
#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    pub status: v1::Status,
    /// The retained history, oldest first. Empty unless it was asked for.
    pub events: Vec<v1::Event>,
    /// Oldest first.
    pub drills: Vec<v1::Drill>,
    pub handoff: v1::HandoffStatus,
}

/// Reads everything from the same member, preferring one with a quorum.
pub(super) async fn fetch(client: &Client, with_events: bool) -> Result<Records, CliError> {
    let call = |channel| Box::pin(read(channel, with_events));
    client.read_on(call).await
}

async fn read(channel: Channel, with_events: bool) -> Result<Response<Records>, Status> {
    let mut admin = AdminClient::new(channel.clone());
    let status = admin.get_status(v1::GetStatusRequest {}).await?;
    let events = if with_events {
        events(channel.clone()).await?
    } else {
        Vec::new()
    };
    let mut drills = DrillsClient::new(channel.clone());
    let drills = drills
        .list_drills(v1::ListDrillsRequest {})
        .await?
        .into_inner();
    let mut handoffs = HandoffsClient::new(channel);
    let handoff = handoffs
        .get_handoff(v1::GetHandoffRequest {})
        .await?
        .into_inner();
    Ok(Response::new(Records {
        status: status.into_inner(),
        events,
        drills: drills.drills,
        handoff,
    }))
}

async fn events(channel: Channel) -> Result<Vec<v1::Event>, Status> {
    let request = v1::FollowEventsRequest {
        after: None,
        newest: 0,
        stops_at_end: true,
    };
    let mut client = EventsClient::new(channel);
    let mut stream = client.follow(request).await?.into_inner();
    let mut events = Vec::new();
    while let Some(reply) = stream.message().await? {
        if events.len() == MAX_EVENTS {
            return Err(Status::out_of_range("the member sent too many events"));
        }
        if let Some(Told::Event(event)) = reply.told {
            events.push(event);
        }
    }
    Ok(events)
}
