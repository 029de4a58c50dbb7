//! Derives the conversions between a Rust type and its protobuf message.
//!
//! [`convert!`](crate::convert) and [`convert_enum!`](crate::convert_enum) list the fields or variants once, and
//! implement `From` in both directions. A list that lacks a field or a variant of either side does not compile.

use std::collections::{BTreeMap, HashMap};
use std::convert::identity;
use std::time::Duration;

use bytes::Bytes;
use highwater_types::{BrokerId, ControllerId, DataDirId, Offset, PartitionId, ProducerId, TimestampMs, TopicId};

use crate::topic_id_bytes;

/// A value that a message has as a field of type `W`.
pub trait Wire<W> {
    /// Returns the value of the field.
    fn into_wire(self) -> W;
    /// Returns the value that the field stands for.
    fn from_wire(wire: W) -> Self;
}

/// Implements `From` in both directions, and [`Wire`], for a struct and its message.
///
/// ```text
/// convert! {
///     BrokerActivity = v1::BrokerActivity {
///         leads,                                     // The message has the same name.
///         broker: broker_id,                         // The message has another name.
///         fsync_p99: fsync_p99_us with microseconds, // The functions of this module replace those of `Wire`.
///     } without { log_count }                        // Only the message has this field. It gets its default.
/// }
/// ```
#[macro_export]
macro_rules! convert {
    (@call $function:ident) => { $crate::Wire::$function };
    (@call $function:ident $module:ident) => { $module::$function };
    (
        $type:path = $message:path { $($field:ident $(: $name:ident)? $(with $module:ident)?),* $(,)? }
        $(without { $($unused:ident),* })?
    ) => {
        impl From<$type> for $message {
            fn from(value: $type) -> Self {
                $(let $field = $crate::convert!(@call into_wire $($module)?)(value.$field);)*
                Self { $($($name:)? $field,)* $($($unused: Default::default(),)*)? }
            }
        }

        impl From<$message> for $type {
            fn from(message: $message) -> Self {
                let $message { $($($name:)? $field,)* .. } = message;
                Self { $($field: $crate::convert!(@call from_wire $($module)?)($field),)* }
            }
        }

        impl $crate::Wire<$message> for $type {
            fn into_wire(self) -> $message {
                self.into()
            }
            fn from_wire(wire: $message) -> Self {
                wire.into()
            }
        }
    };
}

/// Implements `From` in both directions for two enums, and [`Wire`] for the number that a message has.
///
/// A number that only a later release knows counts as protobuf's variant 0, which is usually `Unspecified`.
///
/// ```text
/// convert_enum! { Severity = v1::Severity { Outage, Risk, Notice } Unspecified => Risk }
/// convert_enum! { MoveReason = v1::MoveReason { Removal, Racks, Unknown: Unspecified } }
/// ```
#[macro_export]
macro_rules! convert_enum {
    (@variant $message:path, $variant:ident $($_own:ident)?) => { <$message>::$variant };
    (
        $type:path = $message:path { $($variant:ident $(: $name:ident)?),* $(,)? }
        $($unspecified:ident => $fallback:ident)?
    ) => {
        impl From<$type> for $message {
            fn from(value: $type) -> Self {
                match value {
                    $(<$type>::$variant => $crate::convert_enum!(@variant $message, $($name)? $variant),)*
                }
            }
        }

        impl From<$message> for $type {
            fn from(message: $message) -> Self {
                match message {
                    $($crate::convert_enum!(@variant $message, $($name)? $variant) => Self::$variant,)*
                    $(<$message>::$unspecified => Self::$fallback,)?
                }
            }
        }

        impl $crate::Wire<i32> for $type {
            fn into_wire(self) -> i32 {
                <$message>::from(self).into()
            }
            fn from_wire(number: i32) -> Self {
                <$message>::try_from(number).unwrap_or_default().into()
            }
        }
    };
}

/// Implements [`Wire`] for each row: the two types, the function to the field, and the function back.
macro_rules! fields {
    ($($type:ty as $wire:ty: $into:expr, $from:expr;)*) => {$(
        impl Wire<$wire> for $type {
            fn into_wire(self) -> $wire {
                let into: fn(Self) -> $wire = $into;
                into(self)
            }
            fn from_wire(wire: $wire) -> Self {
                let from: fn($wire) -> Self = $from;
                from(wire)
            }
        }
    )*};
}

fields! {
    bool as bool: identity, identity;
    i32 as i32: identity, identity;
    u32 as u32: identity, identity;
    u64 as u64: identity, identity;
    f64 as f64: identity, identity;
    String as String: identity, identity;
    BrokerId as u32: Self::get, Self::new;
    ControllerId as u64: Self::get, Self::new;
    PartitionId as u32: Self::get, Self::new;
    ProducerId as i64: Self::get, Self::new;
    Offset as i64: Self::get, Self::new;
    TimestampMs as i64: Self::get, Self::new;
    TopicId as Bytes: topic_id_bytes, |bytes| Self::from_slice(&bytes).unwrap_or(Self::NIL);
    BTreeMap<String, String> as HashMap<String, String>: HashMap::from_iter, Self::from_iter;

    // A field in another unit than milliseconds needs `with`.
    Duration as u64: |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX), Self::from_millis;

    // A field that is not `optional` has an empty value or -1 for `None`.
    Option<String> as String: Self::unwrap_or_default, |text| Some(text).filter(|text| !text.is_empty());
    Option<Offset> as i64: |offset| offset.map_or(-1, Offset::get), |number| (number >= 0).then(|| Offset::new(number));
    Option<DataDirId> as Bytes:
        |id| id.map(|id| Bytes::copy_from_slice(id.as_bytes())).unwrap_or_default(),
        |bytes| DataDirId::from_slice(&bytes);
}

impl<T: Wire<W>, W> Wire<Option<W>> for Option<T> {
    fn into_wire(self) -> Option<W> {
        self.map(T::into_wire)
    }
    fn from_wire(wire: Option<W>) -> Self {
        wire.map(T::from_wire)
    }
}

impl<T: Wire<W>, W> Wire<Vec<W>> for Vec<T> {
    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }
    fn from_wire(wire: Vec<W>) -> Self {
        wire.into_iter().map(T::from_wire).collect()
    }
}
