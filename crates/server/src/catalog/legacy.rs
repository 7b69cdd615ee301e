//! Catalog requests with a common reply type.

use pelton_shard::ReplyFrom;

use super::{Catalog, Found, StoredSchema};
use crate::error::Refusal;
use crate::topic::TopicPath;

pub(crate) type Answer = Result<CatalogReply, Refusal>;

#[derive(Debug)]
pub(crate) enum CatalogRequest {
    Admit {
        named: TopicPath,
        exists: bool,
        schema: Option<StoredSchema>,
    },
    AdmitReadOnly {
        named: TopicPath,
        exists: bool,
        schema: Option<StoredSchema>,
    },
    Register {
        named: TopicPath,
        schema: StoredSchema,
    },
    Schema {
        named: TopicPath,
        version: Option<u64>,
    },
    Partitions {
        named: TopicPath,
    },
    Partition {
        named: TopicPath,
        partitions: u32,
    },
    EachPartition,
    ApplyPolicies {
        named: TopicPath,
    },
}

#[derive(Debug)]
pub(crate) enum CatalogReply {
    Version(Option<u64>),
    Schema(Option<Found>),
    Partitions(u32),
    Names(Vec<String>),
    Done,
}

impl Catalog {
    pub(crate) fn request(&self, request: CatalogRequest) -> ReplyFrom<Answer> {
        use {CatalogReply as R, CatalogRequest as Q};
        match request {
            Q::Admit {
                named,
                exists,
                schema,
            } => self.map(self.admit(named, exists, schema), R::Version),
            Q::AdmitReadOnly {
                named,
                exists,
                schema,
            } => self.map(self.admit_read_only(named, exists, schema), R::Version),
            Q::Register { named, schema } => self.map(self.register_schema(named, schema), |it| {
                R::Version(Some(it))
            }),
            Q::Schema { named, version } => self.map(self.schema(named, version), R::Schema),
            Q::Partitions { named } => self.map(self.partition_count(named), R::Partitions),
            Q::Partition { named, partitions } => {
                self.map(self.auto_partition(named, partitions), R::Partitions)
            }
            Q::EachPartition => self.map(self.partition_names(), R::Names),
            Q::ApplyPolicies { named } => self.map(self.apply_policies(named), |()| R::Done),
        }
    }

    fn map<T: Send + 'static>(
        &self,
        from: ReplyFrom<Result<T, Refusal>>,
        wrap: fn(T) -> CatalogReply,
    ) -> ReplyFrom<Answer> {
        self.call(move |_| from.wait().expect("jobs run in order").map(wrap))
    }
}
