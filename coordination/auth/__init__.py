"""Authentication and access control: identities, schemes, ACL checks and SASL.

authentication       the settings, and the identities that a connection gains from auth, SASL and its certificate
acl                  identities, the digest, ip, x509 and sasl schemes, and ACL checks
sasl                 SASL DIGEST-MD5, and the JAAS file that lists its users
distinguished_name   formats a certificate's subject for x509 ACLs
"""
