//! Compiles `.proto` files, from a disk or from a registry.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, UninterpretedOption};
use prost_reflect::{DescriptorPool, FileDescriptor, Kind, MessageDescriptor};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use protox::{Compiler, Error};

/// The name of a registry's schema. A registry has names only for the schemas that another one imports.
const ROOT_FILE: &str = "registered-schema.proto";

/// Compiles a schema of a registry. `imports` has the text of each file that it needs, by the name in the `import`.
pub fn compile_registered(text: &str, mut imports: BTreeMap<String, String>) -> Result<FileDescriptor, String> {
    imports.insert(ROOT_FILE.to_owned(), text.to_owned());
    let pool = compile(Texts(imports), [PathBuf::from(ROOT_FILE)])?;
    let root = pool.get_file_by_name(ROOT_FILE).expect("the file was compiled");
    // A file that only forwards to another one stands for that one.
    let forwarded = root.public_dependencies().next().filter(|_| root.messages().len() == 0);
    Ok(forwarded.unwrap_or(root))
}

/// Compiles files, and all `.proto` files below directories. Imports are relative to those directories, and to the
/// directories of the files.
pub fn compile_files(paths: &[PathBuf]) -> Result<DescriptorPool, String> {
    let mut includes = ChainFileResolver::new();
    let mut files = Vec::new();
    for path in paths {
        let cant_read = |error: std::io::Error| format!("can't read {}: {error}", path.display());
        let path = std::path::absolute(path).map_err(cant_read)?;
        if path.metadata().map_err(cant_read)?.is_dir() {
            find_proto_files(&path, &mut files).map_err(cant_read)?;
            includes.add(Directory(path));
        } else {
            includes.add(Directory(path.parent().unwrap_or(&path).to_owned()));
            files.push(path);
        }
    }
    compile(includes, files)
}

fn find_proto_files(directory: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let path = entry.path();
        // A Kubernetes ConfigMap has a second copy of each file in a hidden directory.
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        if path.is_dir() {
            find_proto_files(&path, files)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    Ok(())
}

fn compile(
    own: impl FileResolver + 'static,
    files: impl IntoIterator<Item = PathBuf>,
) -> Result<DescriptorPool, String> {
    let mut resolver = ChainFileResolver::new();
    resolver.add(own);
    resolver.add(GoogleFileResolver::new());
    resolver.add(Texts(super::built_in::files().collect()));
    let mut compiler = Compiler::with_file_resolver(resolver);
    // The debug text of this error has the file and the line.
    compiler.open_files(files).map_err(|error| match format!("{error:?}") {
        why if why.contains("found 'edition'") => format!("{why}; editions are not supported, only proto2 and proto3"),
        why => why,
    })?;
    let pool = compiler.descriptor_pool();
    if let Some(entry) = pool.all_messages().find(|message| message.is_map_entry() && !has_key_and_value(message)) {
        return Err(format!("{} has the option map_entry, but not the key and the value of a map", entry.full_name()));
    }
    Ok(pool)
}

/// Returns whether a message has the fields of a map's entry. A file can set the option `map_entry` on any message, and
/// the library panics when it decodes one that lacks them.
fn has_key_and_value(entry: &MessageDescriptor) -> bool {
    let singular = |number| entry.get_field(number).filter(|field| !field.is_list() && !field.is_map());
    let (Some(key), Some(_value)) = (singular(1), singular(2)) else { return false };
    !matches!(key.kind(), Kind::Double | Kind::Float | Kind::Bytes | Kind::Enum(_) | Kind::Message(_))
}

/// The files below a directory.
struct Directory(PathBuf);

impl FileResolver for Directory {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        path.strip_prefix(&self.0).ok()?.to_str().map(str::to_owned)
    }

    fn open_file(&self, name: &str) -> Result<File, Error> {
        match highwater_text_file::read(&self.0.join(name)) {
            Ok(text) => File::from_source(name, &text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(Error::file_not_found(name)),
            Err(error) => Err(Error::new(format!("can't read {name}: {error}"))),
        }
    }
}

/// Files by their names. Their custom options are removed: decoding needs none, the files that define them are often
/// missing, and the library would parse their nested values without a recursion limit.
struct Texts(BTreeMap<String, String>);

/// Removes the custom options of each of `$items`. Their types have the same fields, but no common trait.
macro_rules! remove_custom_options {
    ($items:expr) => {
        for options in $items.into_iter().filter_map(|item| item.options.as_mut()) {
            options.uninterpreted_option.retain(is_standard);
        }
    };
}

impl FileResolver for Texts {
    fn open_file(&self, name: &str) -> Result<File, Error> {
        let text = self.0.get(name).ok_or_else(|| Error::file_not_found(name))?;
        let mut file = File::from_source(name, text)?.file_descriptor_proto().clone();
        file.service.clear();
        remove_custom_options!([&mut file]);
        remove_custom_options!(&mut file.extension);
        file.enum_type.iter_mut().for_each(simplify_enum);
        file.message_type.iter_mut().for_each(simplify_message);
        Ok(file.into())
    }
}

fn is_standard(option: &UninterpretedOption) -> bool {
    option.aggregate_value.is_none() && option.name.iter().all(|part| !part.is_extension)
}

fn simplify_enum(enumeration: &mut EnumDescriptorProto) {
    remove_custom_options!([&mut *enumeration]);
    remove_custom_options!(&mut enumeration.value);
}

fn simplify_message(message: &mut DescriptorProto) {
    // The indexes of a record count the messages in the text. So the entries that the parser has generated for `map<>`
    // come last. An entry that the text spells out has an option that is not interpreted yet.
    message.nested_type.sort_by_key(|inner| inner.options.as_ref().is_some_and(|options| options.map_entry()));
    remove_custom_options!([&mut *message]);
    remove_custom_options!(&mut message.field);
    remove_custom_options!(&mut message.extension);
    remove_custom_options!(&mut message.extension_range);
    remove_custom_options!(&mut message.oneof_decl);
    message.enum_type.iter_mut().for_each(simplify_enum);
    message.nested_type.iter_mut().for_each(simplify_message);
}
