package client

import "sync/atomic"

// retryThrottler is a token bucket that limits retries and hedged attempts, so that the client does
// not amplify an overload. Each operation deposits a tenth of a token, and each extra attempt costs
// one. The bucket holds 256 tokens.
type retryThrottler struct {
	milliTokens atomic.Int64
}

const (
	milliTokensPerOp = 100
	maxMilliTokens   = 256 * 1000
)

// deposit credits the bucket for one operation.
func (b *retryThrottler) deposit() {
	if b.milliTokens.Load() < maxMilliTokens {
		b.milliTokens.Add(milliTokensPerOp)
	}
}

// take removes a token and reports whether there was one.
func (b *retryThrottler) take() bool {
	if b.milliTokens.Add(-1000) >= 0 {
		return true
	}
	b.milliTokens.Add(1000)
	return false
}
