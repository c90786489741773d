//! Provides the credentials for S3 requests, and renews those that come from a profile.

use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use rusty_s3::Credentials;

use super::credential_process;
use super::profile::Profile;
use super::settings::{EnvLookup, new_credentials};
use crate::error::CliError;

/// How often the files are read again, and a failed renewal is repeated.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Limits the renewals while a server keeps rejecting requests, or the keys are about to expire.
const MIN_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct CredentialProvider {
    /// `None` for keys from the environment, which can't change.
    pub(super) profile: Option<Profile>,
    cached: Mutex<CachedCredentials>,
    /// Held during a renewal, so that only one runs at a time.
    last_renewal: Mutex<Option<Instant>>,
}

#[derive(Clone)]
struct CachedCredentials {
    credentials: Credentials,
    renew_at: Option<Instant>,
}

impl CredentialProvider {
    /// Takes the keys from the environment, or else from a profile.
    pub(super) fn from_env(get_env: EnvLookup<'_>) -> Result<CredentialProvider, CliError> {
        let usage_error = |cause: String| {
            CliError::usage("there are no credentials for the bucket").details([cause]).hint(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE to a profile with \
                 keys or a credential_process",
            )
        };
        let (profile, cached) = match static_keys(get_env) {
            Some(credentials) => (None, CachedCredentials { credentials, renew_at: None }),
            None => {
                let profile = Profile::from_env(get_env);
                let partial_keys = get_env("AWS_ACCESS_KEY_ID")
                    .map(|_| "the environment has an access key id, but no secret key".to_owned());
                let cached =
                    load(&profile).map_err(|cause| usage_error(cause).details(partial_keys))?;
                (Some(profile), cached)
            }
        };
        Ok(CredentialProvider { profile, cached: cached.into(), last_renewal: Mutex::default() })
    }

    /// Returns the credentials for a request. A renewal that is due runs in the background, since a
    /// `credential_process` may hang while the old ones are still valid.
    pub(super) fn current(self: &Arc<Self>) -> Credentials {
        let mut cached = self.lock_cached();
        if cached.renew_at.take_if(|time| *time <= Instant::now()).is_some() {
            let provider = Arc::clone(self);
            let renew = move || provider.renew(&mut provider.lock_renewal());
            if thread::Builder::new().spawn(renew).is_err() {
                cached.renew_at = Some(Instant::now() + RELOAD_INTERVAL);
            }
        }
        cached.credentials.clone()
    }

    /// Returns other credentials than those that the server has rejected, if there are any.
    pub(super) fn replace(&self, rejected: &Credentials) -> Option<Credentials> {
        let mut last_renewal = self.lock_renewal();
        if last_renewal.is_none_or(|time| time.elapsed() >= MIN_RELOAD_INTERVAL) {
            self.renew(&mut last_renewal);
        }
        Some(self.lock_cached().credentials.clone()).filter(|current| current != rejected)
    }

    fn renew(&self, last_renewal: &mut Option<Instant>) {
        let Some(profile) = &self.profile else { return };
        match load(profile) {
            Ok(renewed) => *self.lock_cached() = renewed,
            Err(cause) => {
                log::warn!(
                    "the credentials can't be renewed, so the old ones stay in use: {cause}"
                );
                self.lock_cached().renew_at = Some(Instant::now() + RELOAD_INTERVAL);
            }
        }
        *last_renewal = Some(Instant::now());
    }

    fn lock_renewal(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last_renewal.lock().expect("the renewal mutex isn't poisoned")
    }

    fn lock_cached(&self) -> MutexGuard<'_, CachedCredentials> {
        self.cached.lock().expect("the credentials mutex isn't poisoned")
    }
}

fn static_keys(lookup: EnvLookup<'_>) -> Option<Credentials> {
    let (key_id, secret) = lookup("AWS_ACCESS_KEY_ID").zip(lookup("AWS_SECRET_ACCESS_KEY"))?;
    Some(new_credentials(key_id, secret, lookup("AWS_SESSION_TOKEN")))
}

/// Like botocore, tries the credentials file, the `credential_process`, and the config file.
fn load(profile: &Profile) -> Result<CachedCredentials, String> {
    let settings = profile.read();
    let place = format!("the profile {}", profile.name.escape_debug());
    if settings.get("role_arn").is_some() {
        return Err(format!("{place} has a role_arn, which isn't supported"));
    }
    let file_keys = static_keys(&|name| settings.credentials.get(&name.to_lowercase()).cloned());
    let credentials = match (file_keys, settings.get("credential_process")) {
        (Some(credentials), _) => credentials,
        (None, Some(command)) => return load_from_process(&command),
        (None, None) => {
            static_keys(&|name| settings.get(&name.to_lowercase())).ok_or_else(|| {
                settings.read_error.clone().unwrap_or(format!("{place} is missing or has no keys"))
            })?
        }
    };
    Ok(CachedCredentials { credentials, renew_at: Some(Instant::now() + RELOAD_INTERVAL) })
}

fn load_from_process(command: &str) -> Result<CachedCredentials, String> {
    let (credentials, expires_at) = credential_process::run(command)?;
    // Renewing after half of the remaining time leaves the other half for failed attempts.
    let remaining =
        expires_at.map(|time| time.duration_since(SystemTime::now()).unwrap_or_default());
    let delay = remaining.map(|remaining| MIN_RELOAD_INTERVAL.max(remaining / 2));
    let renew_at = delay.and_then(|delay| Instant::now().checked_add(delay));
    Ok(CachedCredentials { credentials, renew_at })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the key id, or the error.
    fn key_id(variables: &[(&str, &str)], credentials: &str, config: &str) -> String {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join(".aws")).unwrap();
        for (file, text) in [(".aws/credentials", credentials), (".aws/config", config)] {
            fs::write(home.path().join(file), format!("[default]\n{text}")).unwrap();
        }
        let get_env = |name: &str| match variables.iter().find(|(other, _)| *other == name) {
            Some((_, value)) => Some((*value).to_owned()),
            None => (name == "HOME").then(|| home.path().display().to_string()),
        };
        match CredentialProvider::from_env(&get_env) {
            Ok(provider) => provider.lock_cached().credentials.key().to_owned(),
            Err(error) => error.to_json(),
        }
    }

    #[test]
    fn keys_are_chosen_as_by_botocore() {
        let keys = |id| format!("aws_access_key_id = {id}\naws_secret_access_key = s\n");
        let json = r#"{"Version":1,"AccessKeyId":"process","SecretAccessKey":"s"}"#;
        let config = format!("{}credential_process = echo '{json}'", keys("config"));
        let variables = [("AWS_ACCESS_KEY_ID", "environment"), ("AWS_SECRET_ACCESS_KEY", "s")];
        assert_eq!(key_id(&variables, &keys("file"), &config), "environment");
        assert_eq!(key_id(&[], &keys("file"), &config), "file");
        assert_eq!(key_id(&[], "", &config), "process");
        assert_eq!(key_id(&[], "", &keys("config")), "config");
        assert_eq!(key_id(&variables[..1], &keys("file"), ""), "file");
        let error = key_id(&variables[..1], "", "");
        assert!(error.contains("the environment has an access key id, but no secret"), "{error}");
    }
}
