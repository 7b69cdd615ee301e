//! The items that were added to the crate's root after 72dcd2d and before the public modules of 0.4.0.
//! Most are now documented in a module, and must stay at the root too.

use pelton::AtomicWriter as _;
use pelton::AtomicWriterBuilder as _;
use pelton::Cancellation as _;
use pelton::DeduplicationLimits as _;
use pelton::FastPath as _;
use pelton::ID_BYTES_MAX as _;
use pelton::InvalidInput as _;
use pelton::Letters as _;
use pelton::Obstacle as _;
use pelton::PendingReply as _;
use pelton::ReceiveFallback as _;
use pelton::Reply as _;
use pelton::ReplyError as _;
use pelton::ReplyTo as _;
use pelton::ReturnError as _;
use pelton::Select as _;
use pelton::SelectError as _;
use pelton::SendFallback as _;
use pelton::SharedProducer as _;
use pelton::Stage as _;
use pelton::StageBuilder as _;
use pelton::StageDelivery as _;
use pelton::StageError as _;
use pelton::StoredWrite as _;
use pelton::SubscriptionPath as _;
use pelton::WRITE_OPERATIONS_MAX as _;
use pelton::Write as _;
use pelton::WriteError as _;
use pelton::WriteReceipt as _;
use pelton::WriterError as _;
