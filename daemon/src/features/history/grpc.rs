//! The gRPC service that streams cluster events.

use std::pin::Pin;

use cluster_proto::v1;
use futures_util::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

use super::events::{Start, SubscriptionError};
use crate::api::grpc::ApiState;

#[tonic::async_trait]
impl v1::events_server::Events for ApiState {
    type FollowStream = Pin<Box<dyn Stream<Item = Result<v1::FollowEventsReply, Status>> + Send>>;

    async fn follow(
        &self,
        request: Request<v1::FollowEventsRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let params = request.into_inner();
        let from = match (params.after, params.newest) {
            (Some(index), _) => Start::After(index),
            (None, 0) => Start::Newest(usize::MAX),
            (None, count) => Start::Newest(count as usize),
        };
        let events = self.subscribers.subscribe(from, params.stops_at_end);
        Ok(Response::new(Box::pin(events?.map(|item| match item {
            Ok(item) => Ok(v1::FollowEventsReply { told: Some(item) }),
            Err(error) => Err(Status::from(error)),
        }))))
    }
}

impl From<SubscriptionError> for Status {
    fn from(error: SubscriptionError) -> Status {
        Status::resource_exhausted(error.to_string())
    }
}
