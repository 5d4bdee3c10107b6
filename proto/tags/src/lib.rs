//! The attribute `#[tagged]`. The module `dfs_proto::tags` describes it, and has the code that it calls.

use std::mem;

use proc_macro2::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::punctuated::Punctuated;
use syn::{Attribute, Error, Expr, Field, Fields, Ident, ItemEnum, LitInt, Result, Token, Variant};

/// Implements `Serialize` and `Deserialize` for an enum whose variants declare their tags.
#[proc_macro_attribute]
pub fn tagged(arguments: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    let mut retired = Vec::new();
    let parser = syn::meta::parser(|meta| {
        if !meta.path.is_ident("retired") {
            return Err(meta.error("expected `retired(TAG, ...)`"));
        }
        let list;
        syn::parenthesized!(list in meta.input);
        retired = Punctuated::<Expr, Token![,]>::parse_terminated(&list)?.iter().map(tags).collect::<Result<_>>()?;
        Ok(())
    });
    syn::parse_macro_input!(arguments with parser);
    expand(syn::parse_macro_input!(item), &retired).unwrap_or_else(Error::into_compile_error).into()
}

/// One encoding of a variant. A variant has one, and another for each added field.
struct Form {
    variant: Ident,
    label: String,
    tags: Vec<u32>,
    since: u32,
    /// The fields of the variant, without the attributes of this macro.
    fields: Fields,
    /// How many of them this form encodes. The others are `None`.
    encoded: usize,
    /// Whether the last encoded field is `Some`, and encoded as its content.
    ends_with_added: bool,
}

fn expand(mut item: ItemEnum, retired: &[Vec<u32>]) -> Result<TokenStream> {
    let mut forms = Vec::new();
    for variant in &mut item.variants {
        forms.extend(forms_of(variant)?);
    }
    let mut all: Vec<_> = forms.iter().map(|form| &form.tags).chain(retired).collect();
    all.sort();
    if let Some([first, _]) = all.array_windows().find(|[first, second]| second.starts_with(first)) {
        return Err(Error::new(item.ident.span(), format!("the tag {first:?} is used twice, or is retired")));
    }
    forms.sort_by_key(|form| (form.since, form.tags.clone()));

    let (name, text) = (&item.ident, item.ident.to_string());
    let (labels, tags) = (forms.iter().map(|form| &form.label), forms.iter().map(|form| &form.tags));
    let writes = forms.iter().map(|form| form.write(&text));
    let reads = forms.iter().map(Form::read);
    let rules = forms.iter().filter(|form| form.since > 0).map(|form| {
        let (pattern, since) = (form.pattern(), form.since);
        quote!(#pattern => #since,)
    });
    Ok(quote! {
        #item

        #[automatically_derived]
        #[allow(unreachable_patterns, unused_variables)]
        impl ::dfs_proto::tags::Tagged for #name {
            const NAME: &'static str = #text;
            const LABELS: &'static [&'static str] = &[#(#labels),*];
            const TAGS: &'static [&'static [u32]] = &[#(&[#(#tags),*]),*];

            fn since(&self) -> u32 {
                match self { #(#rules)* _ => 0 }
            }

            fn read<'de, A: ::serde::de::VariantAccess<'de>>(
                tags: &[u32],
                access: A,
            ) -> ::core::result::Result<Self, A::Error> {
                match tags { #(#reads)* _ => ::dfs_proto::tags::read_next(tags, access) }
            }
        }

        #[automatically_derived]
        impl ::serde::Serialize for #name {
            fn serialize<S: ::serde::Serializer>(&self, serializer: S) -> ::core::result::Result<S::Ok, S::Error> {
                match self { #(#writes)* }
            }
        }

        #[automatically_derived]
        impl<'de> ::serde::Deserialize<'de> for #name {
            fn deserialize<D: ::serde::Deserializer<'de>>(deserializer: D) -> ::core::result::Result<Self, D::Error> {
                ::dfs_proto::tags::read(deserializer)
            }
        }
    })
}

/// Removes the tags and the attributes of this macro from a variant, and returns its forms.
fn forms_of(variant: &mut Variant) -> Result<Vec<Form>> {
    let untagged = || Error::new(variant.ident.span(), "give this variant a tag, as in `Name = 7`");
    let (_, first) = variant.discriminant.take().ok_or_else(untagged)?;
    let since = take_since(&mut variant.attrs)?;
    let mut added = Vec::new();
    for (index, field) in variant.fields.iter_mut().enumerate() {
        match (take(&mut field.attrs, "tag"), field.ident.clone()) {
            (Some(tag), Some(name)) => {
                added.push((index, name, tags(&tag.parse_args()?)?, take_since(&mut field.attrs)?.max(since)));
            }
            (None, _) if added.is_empty() => {}
            _ => return Err(Error::new_spanned(field, "added fields have a name and a `#[tag]`, and come last")),
        }
    }
    let form = |label, tags, since, encoded, ends_with_added| {
        let (variant, fields) = (variant.ident.clone(), variant.fields.clone());
        Form { variant, label, tags, since, fields, encoded, ends_with_added }
    };
    let label = variant.ident.to_string();
    let mut forms = vec![form(label.clone(), tags(&first)?, since, variant.fields.len() - added.len(), false)];
    for (index, name, tags, since) in added {
        forms.push(form(format!("{label}+{name}"), tags, since, index + 1, true));
    }
    for field in &mut variant.fields {
        let Some(serde) = take(&mut field.attrs, "serde") else { continue };
        let option = serde.meta.require_list()?.tokens.to_string();
        if field.ident.is_none() || !option.trim_start_matches("deserialize_").starts_with("with") {
            return Err(Error::new_spanned(serde, "only `with` and `deserialize_with` on a named field are supported"));
        }
    }
    Ok(forms)
}

fn take(attributes: &mut Vec<Attribute>, name: &str) -> Option<Attribute> {
    attributes.extract_if(.., |attribute| attribute.path().is_ident(name)).next()
}

fn take_since(attributes: &mut Vec<Attribute>) -> Result<u32> {
    take(attributes, "since").map_or(Ok(0), |since| since.parse_args::<LitInt>()?.base10_parse())
}

/// Parses `7`, `[256, 7]` or `[256, 0, 7]`.
fn tags(expression: &Expr) -> Result<Vec<u32>> {
    let number = |number: &Expr| syn::parse2::<LitInt>(number.to_token_stream())?.base10_parse();
    match expression {
        Expr::Array(list) if (2..=3).contains(&list.elems.len()) => list.elems.iter().map(number).collect(),
        single => Ok(vec![number(single)?]),
    }
}

/// The field's variable, in a wrapper that applies its `serde` attribute if it has one.
fn serializable(Field { attrs, ty, .. }: &Field, variable: &Ident) -> TokenStream {
    let Some(attribute) = attrs.iter().find(|attribute| attribute.path().is_ident("serde")) else {
        return quote!(#variable);
    };
    quote!(&{
        #[derive(::serde::Serialize)]
        #[serde(transparent)]
        struct With<'a>(#attribute &'a #ty);
        With(#variable)
    })
}

impl Form {
    /// The variables that hold the encoded fields.
    fn variables(&self) -> Vec<Ident> {
        (0..self.encoded).map(|index| format_ident!("field_{index}")).collect()
    }

    /// Both the pattern that selects this form, and the expression that builds the variant from its variables.
    fn pattern(&self) -> TokenStream {
        let mut values: Vec<_> = self.variables().iter().map(Ident::to_token_stream).collect();
        if let Some(last) = values.last_mut().filter(|_| self.ends_with_added) {
            let content = mem::take(last);
            *last = quote!(Some(#content));
        }
        values.resize(self.fields.len(), quote!(None));
        let (variant, members) = (&self.variant, self.fields.members());
        quote!(Self::#variant { #(#members: #values),* })
    }

    fn write(&self, name: &str) -> TokenStream {
        let (pattern, label, since, variables) = (self.pattern(), &self.label, self.since, self.variables());
        let (first, rest, len) = (self.tags[0], &self.tags[1..], self.tags.len() - 1 + self.encoded);
        let new_name = format!("+{name}");
        let head = quote!(const { ::dfs_proto::tags::name_for_gate(#since, #name, #new_name) }, #first, #label);
        let body = match &self.fields {
            _ if len == 0 => quote!(serializer.serialize_unit_variant(#head)),
            Fields::Unnamed(_) if len == 1 => quote!(serializer.serialize_newtype_variant(#head, #(#variables)*)),
            fields => {
                let keys = fields.members().map(|member| member.to_token_stream().to_string());
                let values = fields.iter().zip(&variables).map(|(field, variable)| serializable(field, variable));
                quote!({
                    use ::serde::ser::SerializeStructVariant;
                    let mut fields = serializer.serialize_struct_variant(#head, #len)?;
                    #(fields.serialize_field("", &#rest)?;)*
                    #(fields.serialize_field(#keys, #values)?;)*
                    fields.end()
                })
            }
        };
        quote!(#pattern => #body,)
    }

    fn read(&self) -> TokenStream {
        let (tags, value, variables) = (&self.tags, self.pattern(), self.variables());
        let body = match &self.fields {
            _ if self.encoded == 0 => quote!(access.unit_variant().map(|()| #value)),
            Fields::Named(fields) => {
                let mut fields: Vec<Field> = fields.named.iter().take(self.encoded).cloned().collect();
                if let Some(Field { ty, .. }) = fields.last_mut().filter(|_| self.ends_with_added) {
                    *ty = syn::parse_quote!(<#ty as ::core::iter::IntoIterator>::Item);
                }
                let names = fields.iter().map(|field| &field.ident);
                quote!({
                    #[derive(::serde::Deserialize)]
                    struct Fields { #(#fields),* }
                    access.newtype_variant().map(|Fields { #(#names: #variables),* }| #value)
                })
            }
            _ if self.encoded == 1 => quote!(access.newtype_variant().map(|#(#variables)*| #value)),
            _ => quote!(access.newtype_variant().map(|(#(#variables),*)| #value)),
        };
        quote!([#(#tags),*] => #body,)
    }
}
