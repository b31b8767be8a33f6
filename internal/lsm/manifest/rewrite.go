package manifest

// Rewrite replaces the manifest and CURRENT with new files that hold the current version. It fails
// like Apply.
func (s *Set) Rewrite() error {
	s.mu.Lock()
	s.closeWriter()
	s.mu.Unlock()
	return s.Apply()
}
