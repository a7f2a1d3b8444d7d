//! One node: built from its parts, started and stopped in order. It also keeps the bill of the
//! tenants, and stores changes of the accounts.

// Most public fields are handles whose type says all, so a comment could only repeat their name.
#![allow(missing_docs)]

pub mod accounts;
pub mod catch_up;
pub mod node;
pub mod tenant_bill;
