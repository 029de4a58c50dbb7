//! Certificates and revocation lists of the kinds that other tools create.

use highwater_tls::IssuedCertificate;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};

/// A root or intermediate CA.
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's certificate in PEM format.
    pub pem: String,
}

/// Returns the parameters of a certificate with this common name, for `localhost` and all uses.
pub fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// Returns the parameters of the certificate of a broker.
pub fn broker_params(id: u32) -> CertificateParams {
    let mut params = params("broker");
    params.subject_alt_names.push(SanType::URI(format!("highwater://broker/{id}").try_into().unwrap()));
    params
}

impl Signer {
    /// Creates a CA that expires at the start of `last_year`. Without a `parent`, it is a root.
    pub fn new(name: &str, parent: Option<&Self>, last_year: i32) -> Self {
        Self::from_params(params(name), parent, last_year)
    }

    /// Creates an intermediate CA with this serial number.
    pub fn with_serial(name: &str, parent: &Self, serial: u64) -> Self {
        let mut params = params(name);
        params.serial_number = Some(serial.into());
        Self::from_params(params, Some(parent), 2900)
    }

    fn from_params(mut params: CertificateParams, parent: Option<&Self>, last_year: i32) -> Self {
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(last_year, 1, 1);
        let signed = parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, &parent.issuer));
        Self { pem: signed.unwrap().pem(), issuer: Issuer::new(params, key) }
    }

    /// Signs a certificate, and appends `chain` to it.
    pub fn issue(&self, params: &CertificateParams, chain: &str) -> IssuedCertificate {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap().pem() + chain;
        IssuedCertificate { certificate, key: key.serialize_pem() }
    }

    /// Returns a revocation list with this CRL number, issued on `day` of January 2020.
    pub fn revoke(&self, number: u64, day: u8, serials: &[u64]) -> String {
        let this_update = date_time_ymd(2020, 1, day);
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(2999, 1, 1),
            crl_number: SerialNumber::from(number),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}
