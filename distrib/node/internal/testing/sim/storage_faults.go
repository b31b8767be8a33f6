package sim

import "time"

// chooseStorageFaults adds crashes at syncs, damage and full disks to a scenario.
func (w *world) chooseStorageFaults() {
	w.syncVisits = map[string]int{}
	if w.digestLeafBytes != 0 && w.chance(500) { // the recheck then takes a step at every tick
		w.repairInterval = time.Minute
	}
	if len(w.clients) == 0 { // the seed has only cold keys, and must have no repairs
		return
	}
	w.syncCrashScale = []time.Duration{0, 0, 5 * time.Second, 20 * time.Second}[w.rng.IntN(4)]
	for _, f := range []fault{fullDisk, undecodable, corrupt} {
		if w.chance(200) {
			w.storageFaults = append(w.storageFaults, f)
		}
	}
}

// injectStorageFaults repeats each of the scenario's storage faults until the load ends. If they
// were only drawn from faultKinds, they would too rarely coincide with each other or with a crash.
func (w *world) injectStorageFaults() {
	for _, name := range spaceNames {
		w.expect("undecodable entry", name)
	}
	for _, f := range w.storageFaults {
		w.repeatFault(f, map[fault]time.Duration{fullDisk: 4 * w.maxFaultTime, undecodable: time.Second, corrupt: 3 * time.Second}[f])
	}
}

func (w *world) repeatFault(f fault, maxGap time.Duration) {
	w.after(w.between(0, maxGap), func() {
		if !w.loadStopped() {
			w.inject(f, w.victim())
			w.repeatFault(f, maxGap)
		}
	})
}
