package certs

import (
	"crypto/x509"
	"slices"
	"time"
)

// A certificate is due for renewal in the last tenth of its lifetime, by when an automatic issuer
// should have replaced it. The limit keeps a CA from being due for years.
const (
	renewalDivisor   = 10
	maxRenewalPeriod = 90 * 24 * time.Hour
)

// Expiry returns the time from which peers reject the current certificate, because it or one of its
// issuers has expired.
//
// due is the certificate that needs renewal most urgently, or nil. A certificate is due in the last
// tenth of its lifetime, but for at most 90 days. This covers the current certificate, its
// intermediates, and all trusted CAs, on which clients may depend.
func (s *Security) Expiry() (at time.Time, due *Info) {
	m, now := s.material(), s.now()
	for _, i := range m.infos {
		left, period := i.Until.Sub(now), min(i.Until.Sub(i.From)/renewalDivisor, maxRenewalPeriod)
		if left > 0 && left < period && (due == nil || i.Until.Before(due.Until)) {
			due = &i
		}
	}
	return m.expires, due
}

// expiryOf returns the time until which at least one of the chains is valid. A CA file with a CA
// and its renewal yields several chains.
func expiryOf(chains [][]*x509.Certificate) (last time.Time) {
	for _, chain := range chains {
		first := slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.After(last) {
			last = first.NotAfter
		}
	}
	return last
}
