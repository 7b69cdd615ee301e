//! The `AWS_*` environment variables, which configure the object store.
//!
//! The client does not check them. It panics at its first request if one cannot be part of a URL or a
//! header, as with the carriage return that a file from Windows leaves, and it ignores one that is not
//! UTF-8.

use std::ffi::OsString;
use std::path::Path;

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpRequest, HttpRequestBody};
use pelton_shard::text::{HIDDEN_PATH, argument_without_secrets, is_unprintable, shown_path};

use crate::error::{Error, Result};

/// The variables that the client knows. It has no `Debug`, because it holds credentials.
pub(crate) struct Variables(Vec<Variable>);

struct Variable {
    name: String,
    key: Key,
    value: String,
}

impl Variable {
    /// The value is not quoted, because any variable can be set to a secret by mistake.
    fn refuse(&self, problem: &str) -> Error {
        Error::Options(format!("{} {problem}", self.name))
    }

    fn check_characters(&self) -> Result<()> {
        let is_pem = self.key == Key::Client(ClientConfigKey::ProxyCaCertificate);
        match !is_pem && self.value.contains(is_unprintable) {
            true => {
                Err(self.refuse("contains a line break or another control character; remove it"))
            }
            false => Ok(()),
        }
    }

    /// Returns whether the URL is `https://`.
    fn check_url(&self) -> Result<bool> {
        let is_valid = is_request_url(&self.value);
        match self.value.split_once("://") {
            Some((scheme, _)) if is_valid && scheme.eq_ignore_ascii_case("https") => Ok(true),
            Some((scheme, _)) if is_valid && scheme.eq_ignore_ascii_case("http") => Ok(false),
            _ => Err(self.refuse_url("expected https://HOST[:PORT]")),
        }
    }

    fn refuse_url(&self, remedy: &str) -> Error {
        let url = argument_without_secrets(&self.value);
        self.refuse(&format!("is {url:?}: {remedy}"))
    }

    /// The client quotes the path of a token file that it cannot read.
    fn check_path(&self) -> Result<()> {
        let shown = shown_path(Path::new(&self.value)).map(drop);
        shown.ok_or_else(|| self.refuse(&format!("cannot be used: {HIDDEN_PATH}")))
    }
}

impl Variables {
    /// Selects the same variables as `AmazonS3Builder::from_env`.
    pub(crate) fn new(all: impl Iterator<Item = (OsString, OsString)>) -> Result<Variables> {
        let mut variables = Vec::new();
        for (name, value) in all {
            let name = name.to_string_lossy().into_owned();
            let key = name.to_ascii_lowercase().parse().ok();
            let Some(key) = key.filter(|_| name.starts_with("AWS_")) else {
                continue;
            };
            let value = value.into_string();
            let value = value.map_err(|_| Error::Options(format!("{name} is not UTF-8 text")))?;
            let variable = Variable { name, key, value };
            variable.check_characters()?;
            variables.push(variable);
        }
        Ok(Variables(variables))
    }

    /// Checks the variables that the client will use, and configures it with them.
    pub(crate) fn builder(&self, bucket: &str) -> Result<AmazonS3Builder> {
        self.check_address(bucket)?;
        self.check_credentials()?;
        let add = |builder: AmazonS3Builder, it: &Variable| builder.with_config(it.key, &it.value);
        let builder = self.0.iter().fold(AmazonS3Builder::new(), add);
        Ok(builder.with_bucket_name(bucket))
    }

    /// Names the variable of a flag, duration or number that the client could not parse.
    pub(crate) fn blame(&self, error: &object_store::Error) -> Option<Error> {
        let text = error.to_string();
        self.0.iter().find_map(|it| {
            let (_, kind) = text.split_once(&format!("parse \"{}\" as ", it.value))?;
            Some(it.refuse(&format!("is not a valid {kind}")))
        })
    }

    /// Some settings have several names, of which the last one counts.
    fn get(&self, key: Key) -> Option<&Variable> {
        self.0.iter().rfind(|it| it.key == key)
    }

    fn check_address(&self, bucket: &str) -> Result<()> {
        let region = self.get(Key::Region).or(self.get(Key::DefaultRegion));
        let endpoint = self.get(Key::S3Endpoint).or(self.get(Key::Endpoint));
        // The region is part of each signature, and of the host names of Amazon's services.
        if let Some(region) = region {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            let is_in_host =
                || is_request_url(&format!("https://s3.{}.amazonaws.com", region.value));
            if !region.value.bytes().all(is_allowed) || !is_in_host() {
                return Err(region.refuse("is not the name of a region, such as us-east-1"));
            }
        }
        let Some(endpoint) = endpoint else {
            return match is_request_url(&format!("https://{bucket}.s3.amazonaws.com")) {
                true => Ok(()),
                false => Err(Error::Options(format!(
                    "{bucket:?} is not the name of a bucket in Amazon S3; for another store, set AWS_ENDPOINT"
                ))),
            };
        };
        let allows_http = self.get(Key::Client(ClientConfigKey::AllowHttp));
        let allows_http = allows_http
            .is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.value.to_lowercase()));
        match endpoint.check_url()? || allows_http {
            true => Ok(()),
            false => Err(endpoint.refuse_url("use https://, or set AWS_ALLOW_HTTP=true")),
        }
    }

    /// Checks the first source of credentials that is set, in the client's order.
    fn check_credentials(&self) -> Result<()> {
        let check_url = |key| self.get(key).map(Variable::check_url).transpose().map(drop);
        let container = self.get(Key::ContainerCredentialsFullUri);
        if self
            .get(Key::AccessKeyId)
            .or(self.get(Key::SecretAccessKey))
            .is_some()
        {
            Ok(())
        } else if let Some(token) = self
            .get(Key::RoleArn)
            .and(self.get(Key::WebIdentityTokenFile))
        {
            token.check_path()?;
            check_url(Key::StsEndpoint)
        } else if let Some(path) = self.get(Key::ContainerCredentialsRelativeUri) {
            match path.value.starts_with('/')
                && is_request_url(&format!("http://host{}", path.value))
            {
                true => Ok(()),
                false => Err(path.refuse("is not the path of a URL")),
            }
        } else if let Some(token) = container.and(self.get(Key::ContainerAuthorizationTokenFile)) {
            token.check_path()?;
            // The whole file becomes a header. The client itself reports one that it cannot read.
            if std::fs::read(&token.value).is_ok_and(|it| it.iter().any(u8::is_ascii_control)) {
                return Err(token.refuse(
                    "names a file with a line break or another control character; remove it",
                ));
            }
            check_url(Key::ContainerCredentialsFullUri)
        } else {
            check_url(Key::MetadataEndpoint)
        }
    }
}

/// The client parses a URL with two libraries, each of which accepts some that the other refuses.
fn is_request_url(url: &str) -> bool {
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    url.parse().map(|uri| *request.uri_mut() = uri).is_ok() && reqwest::Url::parse(url).is_ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    /// Takes `NAME=value` pairs without the prefix, separated by `;`. It makes no request.
    fn check(settings: &str) -> Result<AmazonS3Builder> {
        let pairs = settings.split(';').filter_map(|it| it.split_once('='));
        let all = pairs.map(|(name, value)| (format!("AWS_{name}").into(), value.into()));
        Variables::new(all)?.builder("bucket")
    }

    #[test]
    fn unusable_values_are_refused_by_name_and_without_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "hunter2\n").unwrap();
        let container =
            "CONTAINER_CREDENTIALS_FULL_URI=http://a.test;CONTAINER_AUTHORIZATION_TOKEN_FILE";
        for (settings, expected) in [
            ("REGION=us-east-1\r", "AWS_REGION contains a line break"),
            (
                "DEFAULT_REGION=us east",
                "AWS_DEFAULT_REGION is not the name",
            ),
            ("REGION=\"hunter2\"", "AWS_REGION is not the name"),
            ("ACCESS_KEY_ID=\u{feff}id", "AWS_ACCESS_KEY_ID contains"),
            (
                "SECRET_ACCESS_KEY=hunter2\r",
                "AWS_SECRET_ACCESS_KEY contains",
            ),
            ("SESSION_TOKEN=hunter2\n", "AWS_SESSION_TOKEN contains"),
            ("ENDPOINT=http://me:hunter2@a.test", "AWS_ALLOW_HTTP"),
            (
                "ENDPOINT_URL=a.test:9000",
                "AWS_ENDPOINT_URL is \"a.test:9000\"",
            ),
            ("ENDPOINT=https:a.test", "expected https://"),
            ("ENDPOINT=https://a.test:99999", "expected https://"),
            ("ENDPOINT=https://bücher.test", "expected https://"),
            (
                "ENDPOINT_URL_S3=https://me:hunter2 x@a.test",
                "AWS_ENDPOINT_URL_S3",
            ),
            ("METADATA_ENDPOINT=a b", "AWS_METADATA_ENDPOINT"),
            (
                "CONTAINER_CREDENTIALS_RELATIVE_URI=/a b",
                "RELATIVE_URI is not",
            ),
            (
                "ROLE_ARN=r;WEB_IDENTITY_TOKEN_FILE=hunter2",
                "TOKEN_FILE cannot be used",
            ),
            (
                "ROLE_ARN=r;WEB_IDENTITY_TOKEN_FILE=a.jwt;ENDPOINT_URL_STS=a b",
                "AWS_ENDPOINT_URL_STS",
            ),
            (&format!("{container}=hunter2"), "TOKEN_FILE cannot be used"),
            (
                &format!("{container}={}", file.path().display()),
                "names a file with a line break",
            ),
        ] {
            let text = check(settings).map(drop).unwrap_err().to_string();
            assert!(
                text.contains(expected) && !text.contains("hunter2"),
                "{text}"
            );
        }
        let binary = [("AWS_REGION".into(), OsString::from_vec(vec![0xff]))];
        let error = Variables::new(binary.into_iter()).map(drop).unwrap_err();
        assert!(
            error.to_string().contains("AWS_REGION is not UTF-8"),
            "{error}"
        );
    }

    #[test]
    fn usable_values_reach_the_client_and_unused_ones_are_ignored() {
        let settings = "ACCESS_KEY_ID=id;REGION=eu-west-1;ENDPOINT=http://[::1]:9000/;ALLOW_HTTP=true;\
                        METADATA_ENDPOINT=unused;PAGER=\n";
        let region = check(settings).unwrap().get_config_value(&Key::Region);
        assert_eq!(region.as_deref(), Some("eu-west-1"));
    }

    #[test]
    fn a_value_that_the_client_cannot_parse_is_named() {
        let _ = pelton_tls::provider().install_default();
        let all = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "key"),
            ("AWS_DISABLE_BULK_DELETE", "maybe"),
        ];
        let variables = Variables::new(all.into_iter().map(|(a, b)| (a.into(), b.into()))).unwrap();
        let error = variables.builder("bucket").unwrap().build().unwrap_err();
        let text = variables.blame(&error).unwrap().to_string();
        assert!(
            text.contains("AWS_DISABLE_BULK_DELETE is not a valid boolean"),
            "{text}"
        );
    }
}
