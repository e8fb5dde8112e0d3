//! Cloud roles, against a mock on loopback. No test reads a role from the environment or uses a default endpoint.

use std::time::Duration;

use jiff::Timestamp;
use tempfile::NamedTempFile;

use super::server::Server;
use super::{settings, tuning};
use crate::store::backend::Cause;
use crate::store::s3::keys::Keys;
use crate::{CloudRole, Error, Repository, Settings};

const ROLES: &str = "/latest/meta-data/iam/security-credentials/";
const EXPIRY: &str = "2100-01-01T01:00:00Z";

struct Cloud {
    server: Server,
    token: NamedTempFile,
}

impl Cloud {
    async fn start() -> Self {
        let cloud = Self { server: Server::start(&[], None).await, token: NamedTempFile::new().unwrap() };
        std::fs::write(cloud.token.path(), "first\n").unwrap();
        cloud.issue("KEY1");
        cloud
    }

    fn respond(&self, path: &str, status: u16, body: &str) {
        self.server.state.lock().unwrap().pages.insert(path.to_owned(), (status, body.to_owned()));
    }

    fn issue(&self, id: &str) {
        let json =
            format!(r#"{{"AccessKeyId":"{id}","SecretAccessKey":"hidden","Token":"TOKEN","Expiration":"{EXPIRY}"}}"#);
        let xml = format!(
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Audience>a</Audience><Credentials>\
             <AccessKeyId>{id}</AccessKeyId><SecretAccessKey>hidden</SecretAccessKey><SessionToken>TOKEN</SessionToken>\
             <Expiration>{EXPIRY}</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
             </AssumeRoleWithWebIdentityResponse>"
        );
        self.respond("/sts", 200, &xml);
        self.respond("/container", 200, &json);
        self.respond("/latest/api/token", 200, "first");
        self.respond(ROLES, 200, "node\n");
        self.respond(&format!("{ROLES}node"), 200, &json);
    }

    /// The endpoints of STS and of the metadata service are set whichever source is selected.
    fn role(&self, variables: &[(&str, &str)]) -> crate::Result<CloudRole> {
        CloudRole::from_variables(|name| match name {
            "AWS_ENDPOINT_URL_STS" => Some(format!("http://{}/sts", self.server.address)),
            "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(format!("http://{}", self.server.address)),
            _ => variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned()),
        })
    }

    /// For web identity, container credentials and the instance profile.
    fn settings(&self) -> [Settings; 3] {
        let (file, own) = (self.token.path().to_str().unwrap(), format!("http://{}", self.server.address));
        let url = format!("{own}/container");
        let roles = [
            self.role(&[("AWS_ROLE_ARN", "arn:role/a+b"), ("AWS_WEB_IDENTITY_TOKEN_FILE", file)]),
            self.role(&[
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file),
            ]),
            self.role(&[]),
        ];
        roles.map(|role| {
            let mut settings = settings("s3://bucket/p", false);
            settings.endpoint = Some(own.clone());
            // Overrides any proxy of the environment.
            settings.proxy = Some(own.clone());
            settings.retry_for = Some(Duration::ZERO);
            settings.role = Some(role.unwrap());
            settings
        })
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.server.state.lock().unwrap().requests)
    }
}

#[tokio::test]
async fn each_kind_of_role_signs_requests_with_keys_that_it_fetches_once() {
    let cloud = Cloud::start().await;
    let expected = [
        (1, "POST /sts", "RoleArn=arn%3Arole%2Fa%2Bb&RoleSessionName=ballast&WebIdentityToken=first"),
        (1, "GET /container", r#""authorization": "first""#),
        (3, "PUT /latest/api/token", r#""x-aws-ec2-metadata-token": "first""#),
    ];
    for (settings, (count, start, proof)) in cloud.settings().iter().zip(expected) {
        Repository::connect(settings, tuning(), true).await.unwrap().names().await.unwrap();
        let requests = cloud.take_requests();
        let (fetches, signed) = requests.split_at(count);
        // A request through the proxy would have an absolute URL.
        assert!(fetches[0].starts_with(start) && fetches[count - 1].contains(proof), "{fetches:?}");
        assert!(signed.len() > 1);
        assert!(signed.iter().all(|each| each.contains("Credential=KEY1/") && each.contains("TOKEN")), "{signed:?}");
    }
}

#[tokio::test]
async fn keys_are_renewed_with_the_rotated_token_and_outlast_an_outage_until_they_expire() {
    let cloud = Cloud::start().await;
    let keys = Keys::new(&cloud.settings()[0], "eu").unwrap();
    let at = |time: &str| format!("2100-01-01T{time}:00Z").parse::<Timestamp>().unwrap();
    assert_eq!(keys.get(at("00:00")).await.unwrap().key_id, "KEY1");
    cloud.issue("KEY2");
    std::fs::write(cloud.token.path(), "second").unwrap();
    assert_eq!(keys.get(at("00:29")).await.unwrap().key_id, "KEY1");
    assert_eq!(keys.get(at("00:30")).await.unwrap().key_id, "KEY2");
    assert!(cloud.take_requests()[1].ends_with("WebIdentityToken=second"));
    cloud.respond("/sts", 503, "");
    for time in ["00:50", "00:51"] {
        assert_eq!(keys.get(at(time)).await.unwrap().key_id, "KEY2");
    }
    assert_eq!(cloud.take_requests().len(), 1);
    assert_eq!(keys.get(at("01:00")).await.unwrap_err().cause, Cause::Unreachable);
}

#[tokio::test]
async fn a_failing_role_is_not_taken_for_an_empty_bucket_and_has_no_fallback() {
    let cloud = Cloud::start().await;
    let throttled = "<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>";
    for (status, body, is_transient) in
        [(404, "", false), (403, "hidden", false), (400, throttled, true), (200, "hidden", true)]
    {
        cloud.respond("/sts", status, body);
        let error = Repository::open(&cloud.settings()[0]).await.unwrap_err();
        assert_eq!(error.is_transient(), is_transient, "{error}");
        assert!(error.to_string().contains("web identity") && !error.to_string().contains("hidden"), "{error}");
        assert_eq!(cloud.take_requests().len(), 1);
    }
}

#[tokio::test]
async fn without_keys_or_a_complete_role_nothing_is_requested() {
    let cloud = Cloud::start().await;
    let [mut settings, ..] = cloud.settings();
    settings.role = None;
    assert!(matches!(Repository::open(&settings).await, Err(Error::NoCredentials)));
    assert!(cloud.role(&[("AWS_ROLE_ARN", "arn")]).is_err());
    assert!(cloud.role(&[("AWS_EC2_METADATA_DISABLED", "true")]).is_err());
    assert!(cloud.take_requests().is_empty());
}
