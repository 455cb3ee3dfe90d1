//! Tests of whole writes.
