package quorum

import "slices"

// writePhase is the progress of a put toward its first write. See the overview in overwrite.go.
type writePhase uint8

const (
	phaseStore writePhase = iota // first writes and replication
	phaseOffer                   // a dot is being reserved, or the version is being offered
	phaseRead                    // waiting for endRead, or for a slow offer to be accepted
)

// handleOfferReply handles the result of attempt i, which is a reservation or an offer.
func (w *writeState) handleOfferReply(i int, a replyKind) []writeRequest {
	t := &w.attempts[i]
	before := t.state
	t.state = attemptFailed
	if a == replyOK {
		t.state = attemptSucceeded
	}
	switch {
	case t.kind == kindReserve && a == replyOK && w.phase == phaseOffer:
		return w.sendOffers()
	case t.kind != kindOffer:
	case a == replyOK && !w.hasDot:
		w.phase = phaseStore
		return w.handleDotAssigned()
	case a == replyOK:
		return nil
	case a == replyConflict:
		w.checkOffers()
		return w.withdraw(t)
	default:
		t.lost = a == replyLost
		if w.hasDot && before == attemptWaiting {
			return w.replace(*t)
		}
	}
	w.checkOffers()
	return nil
}

// sendOffers offers the reserved version to the other owners that are not marked down.
func (w *writeState) sendOffers() []writeRequest {
	sends := make([]writeRequest, 0, w.reachable)
	for slot := 1; slot < w.reachable; slot++ {
		sends = append(sends, w.send(slot, w.ownerTarget(slot), kindOffer))
	}
	return sends
}

// checkOffers moves on to phaseRead once all requests of phaseOffer have failed or are slow.
func (w *writeState) checkOffers() {
	if w.phase == phaseOffer && !slices.ContainsFunc(w.attempts, func(t attempt) bool { return t.state == attemptWaiting }) {
		w.phase = phaseRead
	}
}

// endRead moves on to phaseStore and withdraws all offers. unread is as in writeState.
func (w *writeState) endRead(unread []uint64) {
	w.phase, w.unread = phaseStore, unread
	for i := range w.attempts {
		if t := &w.attempts[i]; t.kind == kindOffer {
			t.kind = kindWithdrawn
			w.unknownDot = w.unknownDot || t.state.open() || t.lost
		}
	}
	w.excludeUnread()
}

// excludeUnread leaves the slots of the unread owners to fallbacks.
func (w *writeState) excludeUnread() {
	for slot, o := range w.owners {
		if slices.Contains(w.unread, o.Node) {
			w.attempts[w.addAttempt(slot, w.ownerTarget(slot), kindMerge)].state = attemptFailed
			w.probesStarted = true // the read has probed already
		}
	}
}
