@chaos @drill @power_cut
Feature: Masters fail, one at a time
  P1: masters are redundant. The Kubernetes API takes writes while a majority of them is there: of two masters, both.
  P3: an interruption of any node leaves the site available, for what runs keeps running. P4: the virtual address goes
  to another node, also from a master.

  Background:
    Given visitors and editors at work

  Rule: The site needs no master

    @P1 @P3 @core
    Scenario: The master that is not the API's endpoint loses its power
      When the master that is not the API's endpoint loses its power
      Then visitors are served again within the time that the target's timers allow
      And the Kubernetes API is back as soon as a majority of the masters is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P1 @P3
    Scenario: The master that is the API's endpoint loses its power
      When the master that is the API's endpoint loses its power
      Then visitors are served again within the time that the target's timers allow
      And the Kubernetes API is back as soon as a majority of the masters is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P1 @P3 @P4
    Scenario: The master that is the API's endpoint and announces the virtual address loses its power
      When the master that is the API's endpoint and announces the virtual address loses its power
      Then visitors are served again within the time that the target's timers allow
      And the Kubernetes API is back as soon as a majority of the masters is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

  Rule: A frozen API server takes no worker out of service

    Background:
      Given the time since which each worker is Ready

    @P1 @P3
    Scenario: The API server at the API's endpoint freezes
      When the API server at the API's endpoint freezes
      Then visitors notice nothing, and each worker stays Ready
      And the Kubernetes API is back as soon as a majority of the masters is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself
