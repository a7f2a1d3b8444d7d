//! `#[derive(ThreadSafe)]` proves once that a struct is `Send` and `Sync`.
//!
//! To prove that a future is `Send`, the compiler visits each type that the future holds, with the
//! types of all fields, down into openraft and Tokio. It repeats most of that for each `async fn`.
//! The visit ends at a type with an explicit `impl`. So the large structs that many futures hold
//! derive `ThreadSafe`, which changes nothing in the program.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{Data, DeriveInput, parse_macro_input};

/// Implements `Send` and `Sync` for a struct. A field that lacks either is a compile error.
#[proc_macro_derive(ThreadSafe)]
pub fn derive_thread_safe(input: proc_macro::TokenStream) -> proc_macro::TokenStream {
    checked_impls(&parse_macro_input!(input as DeriveInput)).into()
}

fn checked_impls(input: &DeriveInput) -> TokenStream {
    let name = &input.ident;
    let Data::Struct(data) = &input.data else {
        let problem = format!("{name} is no struct: derive ThreadSafe for a struct that holds it");
        return syn::Error::new_spanned(name, problem).into_compile_error();
    };
    let (parameters, arguments, bounds) = input.generics.split_for_impl();
    let checks = data.fields.iter().map(|field| {
        let field_type = &field.ty;
        quote_spanned!(field_type.span()=> is_thread_safe::<#field_type>();)
    });
    // SAFETY: `_check_fields` compiles only if each field is `Send` and `Sync`, for all arguments
    // that the struct accepts. The compiler would then give the struct both traits by itself.
    quote! {
        const _: () = {
            unsafe impl #parameters ::core::marker::Send for #name #arguments #bounds {}
            unsafe impl #parameters ::core::marker::Sync for #name #arguments #bounds {}

            fn is_thread_safe<T: ?Sized + ::core::marker::Send + ::core::marker::Sync>() {}
            fn _check_fields #parameters (_: &#name #arguments) #bounds {
                #(#checks)*
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    /// Gives the compiler `definition` with the derived code. An error has its messages.
    fn compile(definition: &str) -> Result<(), String> {
        let derived = super::checked_impls(&syn::parse_str(definition).unwrap());
        let mut compiler = Command::new("rustc")
            .args(["--edition=2024", "--crate-type=lib", "--emit=mir=-", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let source = format!("use std::{{cell::Cell, rc::Rc, sync::*}}; {definition} {derived}");
        let input = compiler.stdin.take();
        input.unwrap().write_all(source.as_bytes()).unwrap();
        let ended = compiler.wait_with_output().unwrap();
        match ended.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8(ended.stderr).unwrap()),
        }
    }

    #[test]
    fn a_struct_whose_fields_are_send_and_sync_compiles() {
        for definition in [
            "struct S { count: Mutex<Cell<u8>>, parent: Weak<S> }",
            "struct S<'a, T: Sync>(&'a T);",
        ] {
            assert_eq!(compile(definition), Ok(()), "{definition}");
        }
    }

    #[test]
    fn a_field_that_may_lack_send_or_sync_is_an_error() {
        let (not_send, not_sync) = ("cannot be sent between", "cannot be shared between");
        for (definition, expected) in [
            ("struct S { first: u8, last: Vec<Rc<u8>> }", not_send),
            ("struct S(MutexGuard<'static, u8>);", not_send),
            ("struct S(Cell<u8>);", not_sync),
            ("struct S<T: Send>(T);", not_sync),
            ("enum S { One(Rc<u8>) }", "S is no struct"),
        ] {
            let messages = compile(definition).expect_err(definition);
            assert!(messages.contains(expected), "{definition}: {messages}");
        }
    }
}
