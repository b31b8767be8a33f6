package storetest

// CollidingKeys returns two keys that have the same token, in the order of a store. They are an MD5
// collision. A suffix preserves it only if it starts with MD5's padding for 72 bytes.
func CollidingKeys(suffix string) [2][]byte {
	return [2][]byte{
		[]byte("TEXTCOLLBYfGiJUETHQ4hAcKSMd5zYpgqf1YRDhkmxHkhPWptrkoyz28wnI9V0aHeAuaKnak" + suffix),
		[]byte("TEXTCOLLBYfGiJUETHQ4hEcKSMd5zYpgqf1YRDhkmxHkhPWptrkoyz28wnI9V0aHeAuaKnak" + suffix),
	}
}
