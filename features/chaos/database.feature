@chaos @drill
Feature: The database tolerates failures
  P5: data nodes hold replicas of each other, so that either may fail. P6: the database lives outside Kubernetes, and
  neither's fall touches the other. P14: no confirmed write is lost in any power cut.

  Background:
    Given visitors and editors at work

  Rule: Either data node may fail

    @P5 @short
    Scenario: Each data node in turn is killed
      When each data node in turn is killed
      Then the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P5 @power_cut @core
    Scenario: Each data node in turn loses its power
      When each data node in turn loses its power
      Then the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P5
    Scenario: Each data node in turn hangs
      When each data node in turn hangs
      Then the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P5
    Scenario: The data nodes are cut off from each other
      When the data nodes are cut off from each other
      Then the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P5
    Scenario: A data node's disk is full
      When a data node's disk is full
      Then the data are there again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

  Rule: The management node is needed only when a data node fails

    @P5 @short
    Scenario: The management node loses its power
      When the power of "management node" is cut for 20 seconds
      Then the database is unavailable for at most 0 seconds
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P5 @P14
    Scenario: The management node and then a data node lose their power
      When the management node and then a data node lose their power
      Then the data are there again as soon as a machine can serve them
      And visitors are served again as soon as the database is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

  Rule: The site needs an SQL node

    @P5 @short @core
    Scenario: The SQL node loses its power
      When the SQL node loses its power while it is in use
      Then the data are there again as soon as a machine can serve them
      And visitors are served again as soon as the database is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

  Rule: The loss of Kubernetes does not affect the database

    @P6 @power_cut @core
    Scenario: The whole of Kubernetes loses its power
      When the whole of Kubernetes loses its power
      Then the data are there throughout
      And visitors are served again within the time that the target's timers allow
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself

    @P6 @P14 @power_cut
    Scenario: The whole of the database loses its power
      When the whole of the database loses its power
      Then the data are there again within the time that the target's timers allow
      And visitors are served again as soon as the database is there
      And no acknowledged write is lost, doubled or changed
      And the target is whole again by itself
